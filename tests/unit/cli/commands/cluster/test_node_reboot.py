"""The plan of `stackd node reboot`, and the conditions that it waits for."""

import subprocess
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import NodeLossView, ShortfallView
from stackd.api.views import MirrorView, rfc3339
from stackd.api.views.nodes import RebootView
from stackd.base.errors import Refused
from stackd.base.time import HOUR, SECOND
from stackd.cli.commands.cluster.node_reboot.checks import (
    IS_BACK,
    IS_WHOLE,
    MAY_REBOOT,
    Baseline,
    ClusterState,
    HostFacts,
    Situation,
    doubts,
)
from stackd.cli.commands.cluster.node_reboot.host import Host
from stackd.cli.commands.cluster.node_reboot.plan import (
    Step,
    baseline_for,
    check_kernel,
    costs_of,
    describe_turn,
    digest_of,
    plan_turns,
    should_drain,
    with_whole_mirrors,
)
from tests.support.builders.sources import write
from tests.support.fakes.control_service import a_node, a_service, a_task

NOW = 1_800_000_000 * SECOND
HOST = HostFacts(boot_id="old", clock_offset_seconds=0)
NOTHING_BROKEN = Baseline((), {})


def node(name, status="reachable", **fields):
    role = "manager" if status else "worker"
    return a_node(**{"id": name, "hostname": name, "role": role, "manager_status": status, "boot_id": "old"} | fields)


def record(stage, age=0, command="", **fields):
    defaults = {"availability": "active", "boot_id": "old", "short_services": {}}
    return RebootView(stage=stage, since=rfc3339(NOW - age), command_digest=digest_of(command), **defaults | fields)


def service(running=3, **fields):
    defaults = {"replicas": 3, "converged": running == 3, "health": "healthy" if running == 3 else "degraded", "message": ""}
    return a_service(running=running, **defaults | fields)


def plan(*nodes, boot_id="old", command="", again=False):
    return plan_turns(nodes, {each.id: boot_id for each in nodes}, command, NOW, again=again)


def test_a_half_done_node_comes_first_and_the_leader_last():
    turns = plan(node("a", "leader"), node("c", ""), node("b"), node("d", reboot=record("preparing")))
    assert [turn.node.id for turn in turns] == ["d", "c", "b", "a"]


@pytest.mark.parametrize(
    ("reboot", "options", "step"),
    [
        (None, {}, Step.PREPARE),
        (record("abandoned"), {}, Step.PREPARE),
        (record("preparing"), {"boot_id": "new"}, Step.PREPARE),
        (record("rebooting", command="up"), {"command": "up"}, Step.REBOOT),
        (record("rebooting", command="up"), {"command": "up", "boot_id": "new"}, Step.AWAIT_RETURN),
        (record("rebooting", command="up"), {"command": "other", "boot_id": "new"}, Step.PREPARE),
        (record("returning", 100 * HOUR), {"boot_id": "new", "again": True}, Step.AWAIT_WHOLE),
        (record("finished", 11 * HOUR, "up"), {"command": "up"}, Step.DONE),
        (record("finished", command="up"), {}, Step.DONE),
        (record("finished"), {"command": "up"}, Step.PREPARE),
        (record("finished"), {"again": True}, Step.PREPARE),
        (record("finished", 13 * HOUR), {}, Step.PREPARE),
    ],
)
def test_a_turn_begins_where_the_last_run_has_stopped(reboot, options, step):
    (turn,) = plan(node("a", reboot=reboot), **options)
    assert turn.first_step is step


def test_a_node_that_is_down_is_refused_unless_its_own_reboot_is_why():
    with pytest.raises(Refused, match="isn't ready"):
        plan(node("a", state="down"))
    assert plan(node("a", state="down", reboot=record("rebooting")))


def test_a_half_done_node_must_be_named():
    nodes = [node("a"), node("b", reboot=record("rebooting", availability="pause"))]
    with pytest.raises(Refused, match="the reboot of b") as refused:
        plan_turns(nodes, {"a": "old"}, "", NOW, again=False)
    assert "`stackd node update --availability pause b`" in refused.value.hint


@pytest.mark.parametrize(
    ("fields", "drains", "steps"),
    [
        ({}, True, "drain it, reboot it, set it to active again"),
        ({}, False, "reboot it"),
        ({"availability": "drain"}, True, "reboot it, leave it drained"),
        ({"availability": "drain", "reboot": record("rebooting")}, True, "continue: reboot it, set it to active again"),
    ],
)
def test_the_plan_names_only_the_steps_that_apply(fields, drains, steps):
    (turn,) = plan(node("a", **fields))
    assert describe_turn(turn, "", drains=drains, unlocks=False) == f"{steps}, wait until everything is whole"


def test_a_node_is_drained_only_if_another_can_serve():
    own = node("a")
    assert should_drain(own, [own, node("b")])
    assert not should_drain(own, [own, node("b", availability="drain"), node("c", state="down")])


@pytest.mark.parametrize(
    ("statuses", "loses_quorum"),
    [
        (["leader"], True),
        (["leader", "reachable"], True),
        (["leader", "reachable", "reachable"], False),
        (["leader", "reachable", "unreachable"], True),
        (["unreachable", "leader", "reachable"], False),
        (["leader", "reachable", "reachable", "reachable"], False),
        (["leader", "reachable", "reachable", "reachable", "unreachable"], False),
        (["", "leader"], False),
    ],
)
def test_the_loss_of_the_quorum_needs_consent(statuses, loses_quorum):
    nodes = [node(str(number), status) for number, status in enumerate(statuses)]
    costs = costs_of(nodes[0], nodes, Baseline.of(ClusterState(nodes, [])), NodeLossView(node="0", services=()))
    assert bool(costs.risks) is loses_quorum


def test_a_stopped_database_needs_consent_and_another_shortfall_is_only_shown():
    short = ShortfallView(service="shop_web", running=2, wanted=3, reason="no room")
    costs = costs_of(node("a", ""), [], NOTHING_BROKEN, NodeLossView(node="a", services=(short,), databases=("shop_db.1",)))
    assert costs.risks == ("shop_db.1 stops with its data until a is back",)
    assert (costs.notes, costs.stops_services) == (("shop_web runs 2 of 3 tasks meanwhile",), True)


def judge(checks, own=None, others=(), services=(), mirrors=(), **fields):
    own = own or node("a")
    defaults = {"baseline": NOTHING_BROKEN, "tasks": (), "host": HOST, "host_before": HOST, "stops_services": False}
    return doubts(checks, Situation(cluster=ClusterState([own, *others], services, mirrors), node=own, **defaults | fields))


def test_a_node_is_back_only_once_it_has_reported_from_its_new_boot():
    rebooted = HostFacts(boot_id="new", clock_offset_seconds=0)
    assert judge(IS_BACK, host=rebooted) == ["a hasn't reported since its boot"]
    assert judge(IS_BACK, node("a", "unreachable", boot_id="new"), host=rebooted) == ["the manager a is unreachable"]
    assert judge(IS_BACK, node("a", boot_id="new"), host=rebooted) == []


def test_a_clock_that_the_reboot_has_made_wrong_is_named_and_waited_for():
    behind = HostFacts(boot_id="old", clock_offset_seconds=-7201.5)
    assert judge(IS_BACK, host=behind) == ["the clock of a is 2h0m behind this computer's"]
    assert judge(IS_BACK, host=behind, host_before=behind) == []
    assert judge(IS_BACK, host_before=behind) == []


def test_what_was_broken_before_is_waited_for_only_if_it_gets_worse():
    down = node("b", "", state="down", message="")
    baseline = Baseline.of(ClusterState([down], [service(2)]))
    assert judge(IS_WHOLE, others=[down], services=[service(2)]) == ["b is down", "shop_web runs 2 of 3 tasks"]
    assert judge(IS_WHOLE, others=[down], services=[service(2)], baseline=baseline) == []
    assert judge(IS_WHOLE, services=[service(1)], baseline=baseline) == ["shop_web runs 1 of 2 tasks"]


def test_a_release_in_progress_is_waited_for_and_jobs_and_stopped_services_are_not():
    updating = service(converged=False, health="progressing")
    baseline = Baseline.of(ClusterState([], [updating]))
    assert judge(IS_WHOLE, services=[updating], baseline=baseline) == ["shop_web hasn't converged"]
    assert judge(IS_WHOLE, services=[service(0, stopped=True), service(0, iteration=1), service(0, removing=True)]) == []


def test_a_resumed_run_expects_the_services_that_its_own_drain_has_stopped():
    half_done = node("a", state="down", reboot=record("rebooting", short_services={"old": 1}))
    baseline = baseline_for(ClusterState([half_done], [service(0)]), plan(half_done))
    assert baseline == Baseline(set(), {"old": 1})


def test_a_drained_node_reboots_once_its_tasks_run_elsewhere_but_a_stopped_database_is_not_kept_waiting():
    drained = node("a", availability="drain")
    assert judge(MAY_REBOOT, drained, services=[service(2)]) == ["shop_web runs 2 of 3 tasks"]
    assert judge(MAY_REBOOT, drained, services=[service(0)], stops_services=True) == []


def test_no_node_reboots_while_another_manager_has_just_failed_or_a_job_runs_there():
    assert judge(MAY_REBOOT, others=[node("b", "unreachable")]) == ["the manager b is unreachable"]
    task = a_task(service="shop_web", state="running")
    assert judge(MAY_REBOOT, services=[service(iteration=1)], tasks=[task]) == ["the job shop_web is running on a"]
    assert judge(MAY_REBOOT, services=[service(iteration=1)], tasks=[replace(task, state="complete")]) == []


def test_the_next_node_waits_until_this_one_is_in_dns_again():
    assert judge(IS_WHOLE, node("a", dns_wait="returning to DNS")) == ["a: returning to DNS"]


def test_a_task_that_ran_only_between_two_crashes_is_not_waited_for():
    baseline = Baseline.of(ClusterState([], [service(1, replicas=1, failures=7)]))
    assert judge(IS_WHOLE, services=[service(0, replicas=1, failures=8)], baseline=baseline) == []


def mirror(state, **fields):
    given = {"volumes": ("shop_data",), "services": ("shop_db",), "primary_id": "a", "secondary_id": "b", "message": "why"}
    return MirrorView(id="m", state=state, **given | fields)


@pytest.mark.parametrize("checks", [IS_WHOLE, MAY_REBOOT])
def test_every_mirror_must_be_whole(checks):
    assert judge(checks, mirrors=[mirror("whole")]) == []
    catching_up = mirror("catching-up", synced_percent=40, primary_id="c")
    assert judge(checks, mirrors=[catching_up]) == ["the mirror of shop_data is catching up (40%): why"]


def test_a_mirror_that_was_broken_before_is_awaited_only_once_it_can_recover():
    broken = mirror("alone", has_fault=True)
    baseline = baseline_for(ClusterState([node("a"), node("b")], (), [broken]), ())
    assert judge(IS_WHOLE, mirrors=[broken], baseline=baseline) == []
    assert judge(IS_WHOLE, mirrors=[mirror("catching-up")], baseline=baseline) != []


def test_a_second_run_waits_for_the_mirror_that_the_first_has_left_alone():
    broken = mirror("alone", has_fault=True)
    baseline = baseline_for(ClusterState([node("a"), node("b", reboot=record("rebooting"))], (), [broken]), ())
    assert judge(IS_WHOLE, mirrors=[broken], baseline=baseline) == ["the mirror of shop_data is alone: why"]


def test_a_database_counts_as_stopped_only_if_its_mirror_will_not_be_whole():
    loss = NodeLossView(node="a", services=(), databases=("shop_db.1", "wiki_db.1"))
    assert with_whole_mirrors(loss, [mirror("catching-up")]).databases == ("wiki_db.1",)
    assert with_whole_mirrors(loss, [mirror("alone", has_fault=True)]) == loss
    assert with_whole_mirrors(loss, [mirror("whole")]) == loss  # its second copy is on a drained node


def test_only_a_node_with_a_copy_needs_drbd_in_its_next_kernel():
    upgraded = HostFacts(boot_id="old", clock_offset_seconds=0, kernel_without_drbd="6.8.0-9")
    check_kernel(node("c"), upgraded, [mirror("whole")])
    check_kernel(node("b"), HOST, [mirror("whole")])
    with pytest.raises(Refused, match=r"its newest kernel, 6\.8\.0-9, has no DRBD, which the mirror of shop_data needs"):
        check_kernel(node("b"), upgraded, [mirror("whole")])


DRBD = "kernel/drivers/block/drbd/drbd.ko.xz: kernel/lib/lru_cache.ko.xz\n"


@pytest.mark.parametrize(
    ("modules", "lacking"),
    [
        ({}, ""),
        ({"6.8.0-9": "", "6.8.0-10": DRBD}, ""),
        ({"6.8.0-9": DRBD, "6.8.0-10": "kernel/fs/xfs/xfs.ko:\n"}, "6.8.0-10"),
        ({"6.8.0-9": "updates/dkms/drbd.ko:\n"}, "6.8.0-9"),
    ],
)
def test_the_facts_name_the_newest_kernel_if_it_lacks_drbd(tmp_path, modules, lacking):
    for release, index in modules.items():
        write(tmp_path, {f"boot/vmlinuz-{release}": "", f"lib/modules/{release}/modules.dep": index})

    def run(*words, stdin):
        script = stdin.replace(" /boot", f" {tmp_path}/boot").replace("/lib/modules", f"{tmp_path}/lib/modules")
        return subprocess.run(words, input=script, capture_output=True, text=True, check=True)

    host = SimpleNamespace(server=SimpleNamespace(ssh=SimpleNamespace(run=run)))
    assert Host.read_facts(host).kernel_without_drbd == lacking
