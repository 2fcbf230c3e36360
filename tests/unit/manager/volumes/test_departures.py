"""Tests of what is said and stored about the data of a node that leaves, and of the hints once it is gone."""

import re

import pytest
from msgspec.structs import replace

from stackd.base.errors import Refused
from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import LeaveCluster
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.data_identity import AgentHost, Candidacy
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.views.volumes.data_problems import data_problems
from stackd.manager.views.volumes.leaving import plan_leave
from stackd.manager.volumes.auto_restore import find_lost_volumes
from stackd.manager.volumes.copy_lookup import only_copy
from stackd.spec.stack import BackupSettings, ServiceMode, WhenLost
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, COMPOSE, FOLDER, NAMED, DataCluster
from tests.unit.engine.volumes.volumes_support import a_database, number_of, pending_reason, running_on

RESTORED = settings(when_lost=WhenLost.RESTORE, backup=BackupSettings(schedule="@hourly"))


def a_backed_up_database(cluster=None, mount=NAMED):
    cluster = (cluster or DataCluster(2)).start(mount, RESTORED, **COMPOSE)
    (copy,) = cluster.view.volumes.values()
    cluster.put(replace(copy, backup=VolumeBackup(target="nas", at=cluster.now, snapshot="a")))
    return cluster, copy.node_id


def leave(cluster, node_id, *, is_forced=False):
    cluster.submit(LeaveCluster(id=node_id, principal=SYSTEM, is_forced=is_forced))
    if is_forced:
        cluster.crash(number_of(node_id))
    cluster.alive.discard(node_id)
    cluster.rounds(30, SECOND)


def remove(cluster, node_id):
    cluster.remove_node(number_of(node_id))
    cluster.rounds(30, SECOND)


def test_a_leave_names_one_move_for_all_volumes_of_a_service_after_its_folders():
    cluster = DataCluster(2)
    mounts = (NAMED, replace(NAMED, source="shop_wal", target="/wal"), replace(FOLDER, target="/files"))
    cluster.run(a_database("v1", *mounts, **COMPOSE))
    cluster.settle()
    other = f"host{3 - number_of(running_on(cluster))}"
    folder, volumes = plan_leave(cluster.view, running_on(cluster), is_forced=False).warnings
    assert f"`stackd volume abandon /srv/db --to {other}`" in folder.hint
    assert "volume shop_data and volume shop_wal, in use by shop_web" in volumes.message
    assert re.findall("`stackd ([^`]*)`", volumes.hint) == ["backup target add", f"volume move shop_data --to {other}"]


@pytest.mark.parametrize(
    ("mount", "wanted"),
    [
        (replace(FOLDER, target="/var/log/nginx"), settings()),
        (replace(ANONYMOUS, target="/var/cache/nginx"), settings()),
        (NAMED, settings(when_lost=WhenLost.EMPTY)),
        (NAMED, settings(mode=ServiceMode.GLOBAL)),
    ],
    ids=["logs", "cache", "may start empty", "global"],
)
def test_data_for_which_no_service_waits_holds_up_no_leave(mount, wanted):
    cluster = DataCluster(2).start(mount, wanted, **COMPOSE)
    home = cluster.running()[0].node_id
    assert not plan_leave(cluster.view, home, is_forced=False).warnings
    leave(cluster, home)
    assert len(cluster.running()) == 1


def test_a_clone_is_not_warned_of_the_originals_data():
    cluster, home = a_backed_up_database()
    clone = AgentHost(boot="b", address="10.0.0.9", hostname="clone")
    cluster.put(replace(cluster.view.node_statuses.get(home), duplicates=(clone,)))
    assert not plan_leave(cluster.view, home, is_forced=True).warnings


@pytest.mark.parametrize("is_forced", [False, True])
def test_no_restore_follows_a_leave(is_forced):
    cluster, home = a_backed_up_database()
    leave(cluster, home, is_forced=is_forced)
    assert not any(find_lost_volumes(cluster.view, cluster.now + DAY))
    assert re.findall("`stackd ([^`]*)`", pending_reason(cluster)[1]) == [
        "volume abandon shop_data --to NODE",
        "volume restore shop_data --to NODE",
    ]


def test_a_node_that_connects_again_after_a_forced_leave_can_be_lost():
    cluster, home = a_backed_up_database()
    leave(cluster, home, is_forced=True)
    cluster.recover(number_of(home))
    cluster.settle()
    cluster.lose_home()
    assert any(find_lost_volumes(cluster.view, cluster.now + DAY))


@pytest.mark.parametrize("depart", [leave, remove])
@pytest.mark.parametrize("mount", [NAMED, FOLDER, ANONYMOUS], ids=["named", "folder", "anonymous"])
def test_no_hint_needs_a_node_that_is_gone(depart, mount):
    cluster = DataCluster(2).start(mount, RESTORED, **COMPOSE)
    home = running_on(cluster)
    depart(cluster, home)
    later = cluster.now + DAY
    problems = (*backup_problems(cluster.view, later), *data_problems(cluster.view, later))
    hints = " ".join((pending_reason(cluster)[1].partition("; ")[2], *(problem.next for problem in problems)))
    assert "volume abandon" in hints
    assert not re.search(f"{home}|host{number_of(home)}|volume backup", hints)


def test_a_dispute_of_a_removed_node_can_be_ended_without_it():
    cluster = DataCluster(2).start(NAMED)
    remove(cluster, running_on(cluster))
    cluster.put(Volume(name="shop_data", node_id="former", hostname="host3", since=1, candidacy=Candidacy.DISPUTED))
    (problem,) = data_problems(cluster.view, cluster.now)
    assert problem.next.endswith("start empty: `stackd volume abandon shop_data`")
    assert not re.search("former|host3", problem.next)
    cluster.release()
    assert cluster.running()


def test_a_host_name_means_the_member_and_former_nodes_are_told_apart_by_their_ids():
    view = DataCluster(1).view
    member, first, second = (Volume(name="data", node_id=node, hostname="host1") for node in ("node1", "a", "b"))
    assert only_copy(view, [first, member], "host1") is member
    assert only_copy(view, [first], "host1") is first
    with pytest.raises(Refused, match=r"several nodes: host1 \(ID node1\), the former host1 \(ID a\)"):
        only_copy(view, [first, member], "")
    with pytest.raises(Refused, match=r"the former host1 \(ID a\), the former host1 \(ID b\)"):
        only_copy(view, [first, second], "host1")
