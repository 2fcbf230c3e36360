"""A replica with data in its container stays with that container's node."""

import random
import re

import pytest

from stackd.base.errors import Refused
from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import ForceUpdate, ReleaseVolume, ScaleService, SetStopped
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.engine.state.values.layers import DataFolder
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.views.services.placement import verdicts_on
from stackd.manager.views.volumes.drain_stops import drain_stops
from stackd.manager.volumes.moves import check_move
from stackd.spec.stack import Dependency, WhenLost
from tests.support.builders.engine import TEST_USER, a_spec, on
from tests.unit.engine.volumes.containers_support import (
    DATABASE,
    START_FIRST,
    UPLOADS,
    ContainerCluster,
    of_a_file,
    with_volume,
)
from tests.unit.engine.volumes.volumes_support import number_of, pending_reason


def with_orders(wanted=None, spec=None):
    cluster = ContainerCluster(wanted, spec)
    cluster.write("order", DATABASE)
    return cluster


def abandon(cluster, name):
    reply = cluster.submit(ReleaseVolume(name=name, principal=TEST_USER))
    cluster.wait()
    return reply


def hinted_name(cluster):
    return re.search(r"`stackd volume abandon (\S+)`", pending_reason(cluster)[1])[1]


def test_single_replica_waits_for_its_lost_node_even_after_its_task_is_orphaned():
    cluster = with_orders()
    home = cluster.lose_home()
    host = f"host{number_of(home)}"
    assert pending_reason(cluster) == (
        "schedule.volume_elsewhere",
        f"the container with the database /data/shop.db is on {host}, which is down; bring {host} back, "
        "or start without the data: `stackd volume abandon shop_web:/data`",
    )
    cluster.rounds(2, DAY)
    cluster.recover(number_of(home))
    cluster.wait()
    assert cluster.read() == ["order"]


@pytest.mark.parametrize("setting", [{"when_lost": WhenLost.EMPTY}, {"disposable_paths": ("/data/shop.db",)}])
def test_setting_releases_a_waiting_replica(setting):
    cluster = with_orders()
    home = cluster.lose_home()
    cluster.release(a_spec(), of_a_file(**setting))
    assert cluster.nodes_in_use() not in ([], [home])


@pytest.mark.parametrize("is_removed", [False, True])
def test_hint_releases_a_waiting_replica_for_good(is_removed):
    cluster = with_orders()
    home = cluster.lose_home()
    if is_removed:
        cluster.remove_node(number_of(home))
        assert "that was removed from the cluster; start without" in pending_reason(cluster)[1]
    assert abandon(cluster, hinted_name(cluster)).changed
    cluster.recover(number_of(home))
    cluster.wait()
    cluster.kill()
    assert (cluster.read(), cluster.held()) == ([], [])


def test_why_recommends_the_node_with_the_container_before_any_other():
    cluster = with_orders()
    home = number_of(cluster.lose_home())
    first, *others = verdicts_on(cluster.view, cluster.service(), *cluster.live())
    assert first.change == f"bring host{home} back"
    assert [verdict.change for verdict in others] == ["start without the data: `stackd volume abandon shop_web:/data`"] * 2


def test_container_in_use_cannot_be_abandoned():
    cluster = with_orders()
    assert abandon(cluster, "shop_web").code == "volume.in_use"
    assert abandon(cluster, "shop_web:/other").code == "volume.unknown"
    cluster.set_stopped(stopped=True)
    assert abandon(cluster, "shop_web").changed
    cluster.set_stopped(stopped=False)
    assert cluster.read() == []


@pytest.mark.parametrize("is_reported", [True, False], ids=["known", "found-at-the-stop"])
def test_drain_stops_the_task_until_its_node_returns(is_reported):
    cluster = ContainerCluster()
    cluster.write("order", DATABASE, is_reported=is_reported)
    home = number_of(cluster.task.node_id)
    cluster.drain(home)
    cluster.wait()
    assert not cluster.running()
    assert "which is being drained" in pending_reason(cluster)[1]
    cluster.drain(home, Availability.ACTIVE)
    cluster.wait()
    assert cluster.read() == ["order"]


@pytest.mark.parametrize(
    ("folder", "advice"),
    [
        (DATABASE, "at /data"),
        (
            DataFolder(path="/app", has_program=True, has_database=True, database="/app/shop.db"),
            "at /srv/data, make the program open /srv/data/shop.db",
        ),
    ],
)
def test_drain_proposes_no_volume_that_would_hide_the_program(folder, advice):
    cluster = ContainerCluster()
    cluster.write("order", folder)
    (stop,) = drain_stops(cluster.view, cluster.task.node_id)
    assert stop.choices[0].endswith(advice)


def test_drain_gives_up_a_move_whose_old_task_gets_data():
    cluster = ContainerCluster(of_a_file(update=START_FIRST))
    home = number_of(cluster.task.node_id)
    cluster.drain(home)
    assert len(cluster.live()) == 2
    cluster.write("order", DATABASE)
    cluster.wait()
    assert not cluster.running()
    cluster.drain(home, Availability.ACTIVE)
    cluster.wait()
    assert cluster.read() == ["order"]


def test_drain_moves_a_container_without_data_start_first():
    cluster = ContainerCluster(of_a_file(update=START_FIRST, has_compose_restart=True))
    cluster.write("cache")
    cluster.drain(number_of(cluster.task.node_id))
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.wait()
    assert cluster.read() == []


@pytest.mark.parametrize("when_lost", [WhenLost.WAIT, WhenLost.EMPTY])
def test_plan_of_a_drain_says_what_stops_or_stays_behind(when_lost):
    cluster = with_orders(of_a_file(when_lost=when_lost))
    loss = node_loss(cluster.store, cluster.task.node_id, drain=True)
    (line,) = loss.left_behind if when_lost is WhenLost.EMPTY else (short.reason for short in loss.services)
    assert "the database /data/shop.db" in line
    assert bool(loss.left_behind) != bool(loss.services)


def test_one_of_several_replicas_waits_in_a_drain_but_not_for_a_lost_node():
    cluster = ContainerCluster(of_a_file(2))
    task = cluster.running()[0]
    cluster.write("photo", UPLOADS, task=task)
    cluster.drain(number_of(task.node_id))
    cluster.wait()
    assert len(cluster.running()) == 1
    cluster.crash(number_of(task.node_id))
    cluster.wait()
    assert len(cluster.running()) == 2


def test_constraint_for_another_node_leaves_the_task_running():
    cluster = with_orders()
    task = cluster.task
    cluster.release(a_spec(placement=on(f"node.id != {task.node_id}")))
    assert cluster.task.id == task.id
    assert pending_reason(cluster)[1].endswith("add /data to `x-stackd.volumes.disposable`")


def test_replica_follows_a_volume_that_was_switched_away_from_its_lost_node():
    cluster = with_orders(spec=with_volume(a_spec(), "/other"))
    home = cluster.lose_home()
    other = min(cluster.alive)
    cluster.submit(ReleaseVolume(name="shop_data", to=other, principal=TEST_USER))
    cluster.round()
    cluster.recover(number_of(home))
    cluster.wait()
    assert [(task.node_id, cluster.state(task)) for task in cluster.live()] == [(other, TaskState.RUNNING)]


def test_volume_is_not_moved_away_from_the_data_in_a_container():
    cluster = with_orders(spec=with_volume(a_spec(), "/other"))
    other = min(cluster.alive - {cluster.task.node_id})
    with pytest.raises(Refused, match=re.escape("shop_web also keeps the database /data/shop.db in its container")):
        check_move(cluster.view, cluster.view.copies_of("shop_data"), [cluster.service()], other)


def test_owner_of_a_network_waits_with_the_container_that_shares_it():
    cluster = ContainerCluster()
    sharer = of_a_file(depends_on=(Dependency(service="vpn"),))
    cluster.deploy(("vpn", a_spec(), of_a_file(update=START_FIRST)), ("web", a_spec(network_of="vpn"), sharer))
    cluster.wait()
    cluster.write("order", DATABASE)
    (owner,) = cluster.running("shop_vpn")
    cluster.drain(number_of(owner.node_id))
    cluster.wait()
    assert pending_reason(cluster, "shop_vpn")[1].startswith("the container of shop_web with the database")
    cluster.drain(number_of(owner.node_id), Availability.ACTIVE)
    cluster.wait()
    assert cluster.read() == ["order"]
    assert cluster.view.status_of(cluster.running("shop_vpn")[0].id).container_from == owner.id


def test_old_version_is_tried_in_time_if_it_crashes_while_its_update_has_no_node():
    cluster = with_orders(of_a_file())
    (old,) = cluster.running()
    cluster.drain(number_of(old.node_id), Availability.PAUSE)
    cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.rounds(5, SECOND)
    cluster.report(old, TaskState.FAILED, exit_code=1)
    cluster.history.clear()
    cluster.round(SECOND)
    created = [row for changes in cluster.history for row in changes.puts if isinstance(row, Task) and row.id != old.id]
    assert old.spec in {task.spec for task in created}


def disturb(cluster, rng):
    """Do one thing that must not cost a replica its data, whatever else is under way."""
    number = rng.randint(1, 3)
    match rng.randrange(10):
        case 0:
            cluster.crash(number)
        case 1 | 2:
            cluster.recover(number)
        case 3:
            cluster.drain(number, rng.choice(list(Availability)))
        case 4:
            cluster.submit(SetStopped(stopped=rng.random() < 0.4, services=("shop_web",), principal=TEST_USER))
        case 5:
            cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
        case 6:
            cluster.submit(ScaleService(name="shop_web", replicas=int(rng.random() < 0.7), principal=TEST_USER))
        case 7:
            cluster.new_leader()
        case _:
            for task in cluster.running():
                if task.node_id in cluster.alive:
                    cluster.report(task, TaskState.FAILED, exit_code=1)


@pytest.mark.parametrize("seed", [*range(12, 18), 192])
def test_no_sequence_of_restarts_and_outages_starts_a_replica_without_its_data(seed):
    rng = random.Random(seed)
    cluster = with_orders(of_a_file(update=START_FIRST) if seed % 2 else of_a_file())
    for _ in range(40):
        disturb(cluster, rng)
        for _ in range(rng.randrange(6)):
            cluster.round(SECOND)
            assert [cluster.files[task.id] for task in cluster.running()] in ([], [["order"]])
    for number in (1, 2, 3):
        cluster.recover(number)
        cluster.drain(number, Availability.ACTIVE)
    cluster.submit(ScaleService(name="shop_web", replicas=1, principal=TEST_USER))
    cluster.set_stopped(stopped=False)
    cluster.until(cluster.running, limit=1000)
    assert cluster.read() == ["order"]
