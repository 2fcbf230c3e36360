"""Tests of the problems that depend on time or on figures: missing tasks, disks, certificates and backups."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.views import StatusView, rfc3339
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import HOUR, MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import RaiseLevel, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, Certificate
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, ManagerStatus, NodeCondition
from stackd.engine.state.values.disks import DiskUsage
from stackd.manager import views
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.certificates import CertificateReconciler
from stackd.manager.views.routes.certificates import certificate_problems
from stackd.manager.views.routes.ingress import name_views
from stackd.security import internal_ca
from stackd.spec.stack import BackupSettings, FailureAction, Placement, Route, ServiceMode, ServiceSettings, UpdateConfig
from tests.support.builders.engine import BAD, ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.stacks import a_service, a_stack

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


def status_of(cluster: ToyCluster) -> StatusView:
    return views.status_view(cluster.view, leader="host1", version="1", looks={})


def test_global_service_whose_only_node_is_lost_is_not_healthy() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(placement=Placement(constraints=("node.hostname == host2",))), ServiceSettings(mode=ServiceMode.GLOBAL))
    cluster.settle()
    cluster.crash(2)
    assert listed(cluster) == [("act", "node host2 is down"), ("act", "shop_web runs on no node")]
    assert views.service_view(cluster.view, cluster.service()).health == status_of(cluster).stacks[0].health == "degraded"


def test_lost_node_degrades_the_cluster_although_its_services_have_moved() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(wanted=settings(2))
    cluster.crash(2)
    cluster.settle()
    assert (status_of(cluster).health, status_of(cluster).stacks[0].health) == ("degraded", "healthy")


def test_stack_is_neither_healthy_nor_converged_after_an_automatic_rollback() -> None:
    cluster, wanted = ToyCluster(), settings(update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))
    for image, expected in (("v1", ("healthy", True)), (BAD, ("degraded", False)), ("v2", ("healthy", True))):
        cluster.run(a_spec(image), wanted)
        cluster.settle()
        assert (status_of(cluster).health, status_of(cluster).converged) == expected


@pytest.mark.parametrize(("later", "is_suggested"), [(MINUTE, True), (DAY, False)])
def test_rollback_is_suggested_only_for_a_failure_soon_after_an_update(later: int, is_suggested: bool) -> None:
    cluster = ToyCluster()
    for image in ("v1", "v2"):
        cluster.run(a_spec(image))
        cluster.settle()
    cluster.round(later)
    cluster.report(cluster.running()[0], TaskState.FAILED, error="task: non-zero exit (1)")
    assert ("rollback" in status_of(cluster).problems[0].next) == is_suggested


def test_lost_database_is_listed_above_the_worker_that_fails_and_is_named_in_its_hint() -> None:
    cluster = ToyCluster(nodes=2)
    on = {host: a_spec(placement=Placement(constraints=(f"node.hostname == {host}",))) for host in ("host1", "host2")}
    cluster.deploy(("worker", on["host1"], settings()), ("db", on["host2"], settings()))
    cluster.settle()
    cluster.crash(2)
    cluster.round(10 * SECOND)
    for _ in range(3):
        cluster.until(lambda: bool(cluster.running("shop_worker")))
        cluster.report(cluster.running("shop_worker")[0], TaskState.FAILED, error="task: non-zero exit (1)")
    problems = status_of(cluster).problems
    assert [(one.level, one.subject) for one in problems] == [("act", "host2"), ("act", "shop_db"), ("act", "shop_worker")]
    assert problems[2].next.startswith("check shop_db first")


def test_hint_for_a_lost_manager_demotes_it_first() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.crash(2)
    cluster.put(msgspec.structs.replace(cluster.view.node_statuses.get("node2"), manager=ManagerStatus(reachable=False)))
    assert status_of(cluster).problems[0].next.endswith("`stackd node demote host2`, then `stackd node rm host2`")


def test_connected_node_that_cannot_run_tasks_is_called_unhealthy() -> None:
    cluster = ToyCluster()
    cluster.report_condition(1, NodeCondition(reason="no space left in Docker's data directory"))
    assert listed(cluster) == [("act", "node host1 is unhealthy")]


def test_certificate_from_a_secret_is_reported_before_it_expires() -> None:
    async def story(manager: LiveManager) -> None:
        now, clock = manager.view.now, VirtualClock()
        pair = b"".join(internal_ca.issue(*internal_ca.new_root("c", now), "app.test", now))
        await manager.submit(
            RaiseLevel(level=FEATURE_LEVEL), UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=SYSTEM)
        )
        await manager.calls.call(CREATE_SECRET, FileRequest(name="own", data=pair), ANN)
        routed = settings(routes=(Route(host="app.test", port=80, tls="own"),))
        await manager.apply(a_stack("shop", msgspec.structs.replace(a_service(), settings=routed)))
        orders = AcmeOrders(lambda: manager.view, manager.writer.submit, manager.key, clock, lambda: 0.0, lambda: 0)
        await CertificateReconciler(lambda: manager.view, manager.writer.submit, manager.key, clock, orders).reconcile()
        until = internal_ca.certificate_expiry(pair)
        levels = [[one.level for one in certificate_problems(manager.view, until - days * DAY)] for days in (22, 20, 6)]
        assert levels == [[], ["know"], ["act"]]
        assert name_views(manager.view)[0].https_until == rfc3339(until)

    play(story)
