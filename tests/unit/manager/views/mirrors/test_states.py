"""What users see of a mirror while the real engine leads it through failures and planned work."""

import pytest
from msgspec.structs import replace

from stackd.api.control.applications import ApplicationStatus
from stackd.api.views import ACT, KNOW
from stackd.base.time import MINUTE
from stackd.cli.commands.sources.status import format_status
from stackd.engine.admit.inputs import ReportClusterRestore
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.values import Availability
from stackd.engine.state.values.mirrors import Link
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.engine.state.values.reboots import Reboot, RebootStage
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.auth.scope_filter import filter_response
from stackd.manager.core.faults import FaultLog
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.mirrors.listing import mirror_views
from stackd.manager.views.mirrors.problems import mirror_problems
from stackd.manager.views.status import status_view
from tests.support.builders.mirror_files import FileCluster, a_mirrored_shop, shop
from tests.support.builders.mirrors import GIB, ROOMY


def shown(cluster):
    (mirror,) = mirror_views(cluster.view)
    return mirror


def problems(cluster):
    return list(mirror_problems(cluster.view, cluster.now))


def watch(cluster, rounds=30):
    """Run some rounds, and return the states and the problems that were seen."""
    states = set()
    found = []
    for _ in range(rounds):
        states.add(shown(cluster).state)
        found += problems(cluster)
        cluster.round()
    return states, found


def with_report(cluster, node_id, **fields):
    mirror = cluster.mirror("shop_data")
    reports = tuple(replace(report, **fields) if report.node_id == node_id else report for report in mirror.reports)
    cluster.put(replace(mirror, reports=reports))


def test_a_whole_mirror_is_the_same_in_the_status_and_beside_its_volume():
    cluster = a_mirrored_shop()
    (mirror,) = status_view(cluster.view, leader="", version="", looks={}).mirrors
    assert (mirror.state, mirror.primary, mirror.secondary, mirror.services) == ("whole", "host1", "host2", ("shop_db",))
    assert [volume.mirror for volume in ContainedViews(cluster.view, FaultLog(strict=True)).volumes()] == [mirror]
    assert problems(cluster) == []


def test_creation_growth_and_a_drain_are_no_problem():
    cluster = FileCluster()
    cluster.apply(shop())
    cluster.settle()
    cluster.apply(shop("1GiB"))
    states, found = watch(cluster)
    assert {"creating", "catching-up", "whole"} <= states
    assert found == []
    cluster.rounds(2, 90 * MINUTE)
    cluster.apply(shop("2GiB"))
    assert watch(cluster)[1] == []
    assert (shown(cluster).state, shown(cluster).size_bytes) == ("whole", 2 * GIB)
    cluster.rounds(2, 90 * MINUTE)
    cluster.drain(1)
    states, found = watch(cluster)
    assert "switching" in states
    assert found == []
    assert (shown(cluster).state, shown(cluster).primary, shown(cluster).can_switch) == ("whole", "host2", False)


@pytest.mark.parametrize(("lost", "left"), [(1, "host2"), (2, "host1")])
def test_alone_is_an_alert_that_lasts_until_the_mirror_is_whole(lost, left):
    cluster = a_mirrored_shop()
    cluster.lose(lost)
    cluster.rounds(10)
    (problem,) = problems(cluster)
    assert (problem.level, problem.what, problem.next) == (ACT, "the mirror of shop_data is alone", f"bring host{lost} back")
    assert problem.effect == f"only {left} has the latest data, so its loss would stop shop_db"
    assert "another node takes its place" in problem.why
    (alert,) = topics_of(cluster.view, [problem])
    assert alert.is_urgent
    cluster.join(lost)
    while shown(cluster).state != "whole":
        assert [topic.group for topic in topics_of(cluster.view, problems(cluster))] == [alert.group]
        cluster.round()
    assert problems(cluster) == []


def test_progress_is_that_of_the_running_comparison():
    cluster = FileCluster()
    cluster.apply(shop("1GiB"))
    cluster.until(lambda: any(report.copy.link is Link.SYNCING for report in cluster.mirror("shop_data").reports))
    (syncing, *_) = (report for report in cluster.mirror("shop_data").reports if report.copy.link is Link.SYNCING)
    with_report(cluster, syncing.node_id, synced_percent=35)
    assert shown(cluster).progress == "catching up (35%)"


def test_a_reboot_alerts_nobody_until_it_takes_too_long():
    cluster = a_mirrored_shop()
    reboot = Reboot(stage=RebootStage.REBOOTING, at=cluster.now, availability=Availability.ACTIVE, boot="old")
    cluster.put(replace(cluster.view.nodes["node2"], reboot=reboot))
    cluster.lose(2)
    _, found = watch(cluster)
    assert {(problem.level, problem.expected) for problem in found} == {(KNOW, True)}
    cluster.rounds(2, 40 * MINUTE)
    assert [(problem.level, problem.expected) for problem in problems(cluster)] == [(ACT, False)]


def test_copies_that_never_connect_are_a_problem_even_after_a_planned_change():
    cluster = FileCluster()
    cluster.drbd.cut_off.add("node2")
    cluster.apply(shop("1GiB"))
    assert watch(cluster)[1] == []
    cluster.rounds(3, MINUTE)
    (problem,) = problems(cluster)
    assert (problem.level, problem.why) == (ACT, "host1 is trying to connect to the copy on host2")


def test_without_a_node_for_the_second_copy_the_problem_says_what_each_lacks():
    cluster = a_mirrored_shop()
    cluster.set_support(3, MirrorSupport(obstacle="it lacks drbd-utils", hint="install it"))
    cluster.lose(2)
    cluster.rounds(10)
    (problem,) = problems(cluster)
    assert problem.why.endswith("no other node can take its place (host3: it lacks drbd-utils)")
    assert problem.remedies[:2] == ("bring host2 back", "for host3, install it")


def test_a_copy_without_proof_waits_and_is_offered_with_its_risk():
    cluster = a_mirrored_shop()
    cluster.lose(1)
    cluster.lose(2)
    cluster.join(2)
    cluster.rounds(10)
    (problem,) = problems(cluster)
    assert (problem.level, problem.what) == (ACT, "the mirror of shop_data is waiting")
    assert problem.next.startswith("bring host1 back")
    assert "may lack confirmed writes: `stackd volume abandon shop_data --to host2`" in problem.next


def test_a_restored_cluster_says_whose_report_it_waits_for():
    cluster = a_mirrored_shop()
    cluster.lose(2)
    cluster.submit(ReportClusterRestore())
    assert shown(cluster).state == "waiting"
    (problem,) = problems(cluster)
    assert "may be outdated" in problem.why
    assert problem.effect.startswith("running tasks go on")


def test_data_that_cannot_move_in_is_a_problem_with_the_nodes_words():
    cluster = FileCluster()
    cluster.apply(shop())
    cluster.settle()
    cluster.drbd.errors["node1"] = "it has 3GiB"
    cluster.apply(shop("1GiB"))
    cluster.rounds(20)
    (problem,) = problems(cluster)
    assert (problem.level, problem.why) == (ACT, "host1 cannot move shop_data into the mirror: it has 3GiB")


def test_an_error_of_a_whole_mirrors_node_is_a_problem():
    cluster = a_mirrored_shop()
    with_report(cluster, "node2", error="No space left on device")
    assert [(problem.code, problem.why) for problem in problems(cluster)] == [
        ("mirror.error", "host2 reports: No space left on device")
    ]


@pytest.mark.parametrize(("percent", "levels"), [(79, []), (80, [KNOW]), (90, [ACT])])
def test_a_filling_mirror_names_a_size_that_ends_the_problem(percent, levels):
    cluster = a_mirrored_shop()
    with_report(cluster, "node1", used_bytes=-(-GIB * percent // 100))
    assert [problem.level for problem in problems(cluster)] == levels
    assert all("`x-stackd: {volumes: {mirror: 2GiB}}` for shop_db" in problem.next for problem in problems(cluster))


def test_a_replaced_copy_is_listed_with_the_command_that_deletes_it():
    cluster = a_mirrored_shop()
    cluster.lose(2)
    cluster.rounds(12, MINUTE)
    cluster.until_whole("shop_data")
    cluster.join(2)
    cluster.rounds(5)
    assert [problem.next for problem in problems(cluster)] == ["to delete it, run `stackd volume rm shop_data --node host2`"]
    volumes = ContainedViews(cluster.view, FaultLog(strict=True)).volumes()
    assert [(volume.node, volume.state) for volume in volumes] == [("host1", "current"), ("host2", "stale")]


def test_a_next_kernel_without_drbd_is_a_warning_for_the_nodes_with_a_copy():
    cluster = a_mirrored_shop()
    for number in (2, 3):
        cluster.set_support(number, replace(ROOMY, kernel_without_drbd="6.8.0-9"))
    (problem,) = problems(cluster)
    assert problem.what == "after its next reboot, host2 can't use its copy of the mirror of shop_data"


def test_a_replaced_copy_is_offered_only_as_the_last_one_and_is_called_old():
    cluster = a_mirrored_shop()
    cluster.lose(2)
    cluster.rounds(12, MINUTE)
    cluster.until_whole("shop_data")
    cluster.join(2)
    cluster.lose(1)
    cluster.lose(3)
    cluster.rounds(5)
    assert "the old copy on host2, which lacks every write since it was replaced" in shown(cluster).choices[0]
    assert "restore a backup" in shown(cluster).choices[0]
    cluster.join(3)
    cluster.rounds(10)
    assert "--to host3" in shown(cluster).choices[0]
    assert "host2" not in shown(cluster).choices[0]


def test_status_prints_a_table_of_the_mirrors_that_the_user_may_see():
    cluster = a_mirrored_shop()
    status = status_view(cluster.view, leader="", version="", looks={})

    def seen_by(stack):
        visible = filter_response(LimitedAccess(cluster.view, StackLimit(stacks=(stack,))), status)
        return " ".join(format_status(ApplicationStatus(status=visible, applications=()), cluster.now).split())

    assert "MIRROR STATE PRIMARY SECOND COPY USED MESSAGE shop_data whole host1 host2 0% of 1GiB" in seen_by("shop")
    assert "shop_data" not in seen_by("blog")
