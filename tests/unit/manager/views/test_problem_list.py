"""Tests of the problems that depend on time or on figures: missing tasks, disks, certificates and backups."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.time import HOUR, MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import UpdateCluster
from stackd.engine.state.disks import DiskUsage
from stackd.engine.state.model import Certificate
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.manager import views
from stackd.spec.stack import BackupSettings, Placement, Route
from tests.support.builders.engine import ToyCluster, a_spec, settings

DAY = 24 * HOUR


def listed(cluster: ToyCluster, later: int = 0, kind: str = "") -> list[tuple[str, str]]:
    """Return the level and summary of each problem as it is `later` nanoseconds from now, if nothing else happens."""
    status = views.status_view(cluster.view, leader="host1", version="1", looks={}, now=Instant(cluster.now + later))
    return [(one.level, one.what) for one in status.problems or () if kind in ("", one.kind)]


def test_service_without_any_task_needs_action_sooner_than_one_with_too_few() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(placement=Placement(max_per_node=1)), settings(2))
    cluster.rounds(20)
    assert [listed(cluster, later)[0][0] for later in (MINUTE, 5 * MINUTE)] == ["know", "act"]
    cluster.report(cluster.running()[0], TaskState.FAILED, error="task: non-zero exit (1)")
    assert [listed(cluster, later)[0][0] for later in (SECOND, 10 * SECOND)] == ["know", "act"]


def test_task_that_never_starts_becomes_a_problem_although_nothing_has_failed() -> None:
    cluster = ToyCluster()
    cluster.run()
    assert [listed(cluster, later) for later in (30 * SECOND, MINUTE, 5 * MINUTE)] == [
        [],
        [("know", "shop_web has no running task")],
        [("act", "shop_web has no running task")],
    ]


@pytest.mark.parametrize(
    ("used", "inodes", "state"), [(84, 84, ""), (85, 0, "is filling up"), (10, 85, "is filling up"), (95, 0, "is nearly full")]
)
def test_disk_is_a_problem_from_85_percent_of_its_space_or_inodes(used: int, inodes: int, state: str) -> None:
    cluster = ToyCluster()
    cluster.describe_node(1, disks=(DiskUsage(path="/data", used_bytes=used, free_bytes=100 - used, inodes_percent=inodes),))
    assert listed(cluster) == ([("act", f"the disk of /data on node host1 {state}")] if state else [])


def test_certificate_that_was_not_renewed_needs_action_before_it_expires() -> None:
    cluster = ToyCluster()
    cluster.run(wanted=settings(routes=(Route(host="shop.example.com", port=80),)))
    times = {"issued_at": cluster.now, "renew_at": cluster.now + 60 * DAY, "until": cluster.now + 90 * DAY}
    cluster.put(*(Certificate(host=host, chain=b"", sealed_key=b"", **times) for host in ("shop.example.com", "unused.test")))
    assert listed(cluster, 74 * DAY, "certificate") == []
    for days, word in ((76, "expires"), (91, "expired")):
        ((level, what),) = listed(cluster, days * DAY, "certificate")
        assert (level, what.startswith(f"the certificate of shop.example.com {word} on ")) == ("act", True)


def test_backup_that_stops_running_is_overdue() -> None:
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=SYSTEM, backup=BackupSettings(schedule="@hourly", to="nas")))
    cluster.put(msgspec.structs.replace(cluster.view.cluster, last_backup=VolumeBackup(target="nas", at=cluster.now)))
    assert listed(cluster, 59 * MINUTE) == []
    assert listed(cluster, 2 * HOUR) == [("act", "the backup of the cluster state is overdue")]
