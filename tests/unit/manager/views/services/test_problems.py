"""Tests of the problem reports that status, lists and `apply` share."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.control.service import STATUS, Empty
from stackd.api.views import ProblemView, rfc3339
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PauseService, PutSource, ReportSource, ScaleService
from stackd.engine.slots.health import service_condition
from stackd.engine.state.model import Source
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, SourceKind
from stackd.engine.state.values.pending_changes import removal_reasons
from stackd.engine.state.view import View
from stackd.manager import views
from stackd.manager.views.problem_list import by_urgency
from stackd.manager.views.services.problems import service_problem
from stackd.manager.views.stacks.listing import stack_view
from stackd.spec.stack import FailureAction, Placement, RestartCondition, RestartPolicy, UpdateConfig
from tests.support.builders.dependencies import deploy_with_migration
from tests.support.builders.engine import BAD, CRASHING, FLAPPING, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.stacks import a_service, a_stack

ONCE = RestartPolicy(condition=RestartCondition.NONE)


def problems_of(view: View) -> tuple[ProblemView, ...]:
    found = views.status_view(view, leader="host1", version="1", looks={}).problems
    assert found is not None
    return found


def the_problem(cluster: ToyCluster) -> ProblemView:
    """Return the cluster's only problem, after asserting that the service view shows the same."""
    (found,) = problems_of(cluster.view)
    own = views.service_view(cluster.view, cluster.service()).problem
    assert found.effect.startswith(own.effect)  # the list adds what the whole stack runs
    assert replace(own, effect=found.effect, failure=found.failure) == found
    return found


def test_healthy_cluster_has_no_problems() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(wanted=settings(3))
    assert problems_of(cluster.view) == (), "what is on its way is none"
    cluster.settle()
    assert problems_of(cluster.view) == ()


def test_crash_loop_problem_shows_the_first_failure_time_and_last_log_lines() -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    began = cluster.now
    for _ in range(2):
        (task,) = cluster.running()
        cluster.report(task, TaskState.FAILED, error="task: non-zero exit (1)", exit_code=1, last_lines=("no such table",))
        cluster.until(lambda: len(cluster.running()) == 1)
    found = the_problem(cluster)
    assert (found.level, found.kind, found.subject, found.stack) == ("know", "failing", "shop_web", "shop")
    assert (found.what, found.why) == ("shop_web.1 failed 2 times", "task: non-zero exit (1)")
    assert found.evidence == ("no such table",)
    assert rfc3339(began) <= found.since <= rfc3339(cluster.now)  # type: ignore[operator]  # both are set
    for _ in range(10):  # more failures than the task history keeps
        cluster.report(cluster.running()[0], TaskState.FAILED, error="task: non-zero exit (1)")
        cluster.until(lambda: len(cluster.running()) == 1)
    assert the_problem(cluster).since == found.since
    assert "stackd logs shop_web" in found.next
    assert found.revision.startswith("commit-")


def test_status_marks_a_failing_task_as_needing_user_action_after_three_failures() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING))
    cluster.until(lambda: any(task.failures == 1 for task in cluster.tasks()))
    assert the_problem(cluster).level == "know"
    cluster.until(lambda: any(task.failures == 3 for task in cluster.tasks()))
    assert the_problem(cluster).level == "act"


def test_failed_task_that_is_not_restarted_needs_action() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING, restart=ONCE))
    cluster.until(lambda: cluster.health().health == "failed")
    found = the_problem(cluster)
    assert (found.level, found.kind, found.what) == ("act", "given-up", "shop_web.1 failed and is not restarted")


@pytest.mark.parametrize(
    ("placement", "level", "code", "then"),
    [
        (Placement(constraints=("node.labels.gpu == yes",)), "act", "schedule.constraints", "stackd node update --label-add"),
        (Placement(max_per_node=1), "know", "schedule.max_per_node", "add a node"),
    ],
)
def test_unschedulable_task_problem_names_the_cause_and_a_fix(placement: Placement, level: str, code: str, then: str) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(placement=placement), settings(2))
    cluster.until(lambda: cluster.health().health == "degraded")
    found = the_problem(cluster)
    assert (found.level, found.kind, found.code) == (level, "waiting", code)
    assert found.what.endswith(" can't be placed")
    assert found.why.startswith("no suitable node (")
    assert then in " ".join(found.remedies)


@pytest.mark.parametrize(
    ("action", "kind", "level"), [(FailureAction.PAUSE, "paused", "act"), (FailureAction.ROLLBACK, "rolled-back", "know")]
)
def test_paused_and_rolled_back_updates_report_their_cause(action: FailureAction, kind: str, level: str) -> None:
    cluster = ToyCluster()
    wanted = settings(2, update=UpdateConfig(monitor_ns=SECOND, failure_action=action))
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec(BAD), wanted)
    cluster.until(lambda: any(one.kind == kind for one in problems_of(cluster.view)))
    found = the_problem(cluster)
    assert found.level == level
    assert "no such image" in found.why
    assert found.since is not None


@pytest.mark.parametrize("source", ["", "main"])
def test_hint_for_a_failed_release_rolls_back_its_stack(source: str) -> None:
    cluster = ToyCluster()
    wanted = settings(2, update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.PAUSE))
    cluster.run(a_spec("v1"), wanted, source=source)
    cluster.settle()
    cluster.run(a_spec(BAD), wanted, source=source)
    cluster.until(lambda: any(one.kind == "paused" for one in problems_of(cluster.view)))
    assert the_problem(cluster).other_steps[-1].startswith("run `stackd rollback shop`")


def test_no_rollback_is_advised_if_no_version_has_worked() -> None:
    cluster = ToyCluster()
    for image in (BAD, CRASHING):
        cluster.run(a_spec(image), settings(2))
        cluster.rounds(10)
    assert the_problem(cluster).kind == "paused"
    assert "rollback" not in " ".join(the_problem(cluster).remedies)


def test_manual_change_to_a_git_managed_service_is_reported_as_a_problem() -> None:
    cluster = ToyCluster()
    cluster.run(source="main")
    cluster.settle()
    cluster.submit(ScaleService(name="shop_web", replicas=2, principal=TEST_USER, override=True))
    cluster.settle()
    found = the_problem(cluster)
    assert (found.level, found.kind, found.what) == ("know", "by-hand", "shop_web was changed by hand")
    assert "stackd sync main" in found.next


def test_down_node_is_a_problem_and_a_drained_node_is_not() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.drain(1, Availability.DRAIN)
    assert problems_of(cluster.view) == ()
    cluster.crash(2)
    (found,) = problems_of(cluster.view)
    assert (found.level, found.what, found.why) == ("act", "node host2 is down", "heartbeat expired")


def test_git_sync_errors_and_stack_removals_awaiting_approval_are_reported_as_problems() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        await manager.deploy_from_source(a_stack("shop", a_service()))
        await manager.settle()
        report = ReportSource(
            name="main", seen="abc", error="gone", error_code="source.git.failed", removals=removal_reasons(["blog"], ())
        )
        await manager.submit(report)
        error, held = (await manager.calls.call(STATUS, Empty(), ANN)).problems or ()
        assert (error.code, error.what, error.why) == ("source.git.failed", "source main cannot be synced", "gone")
        assert (held.kind, held.what) == ("held-back", "source main no longer has blog")
        assert "stackd sync main --approve-prune" in held.next
        assert error.since

    play(story)


def test_problems_are_sorted_by_need_for_action_and_then_newest_first() -> None:
    def problem(level: str, since: str | None) -> ProblemView:
        return ProblemView(level=level, kind="node", subject="", what="", since=since)

    given = [problem("know", "2026-05"), problem("act", "2026-01"), problem("act", "2026-03"), problem("know", None)]
    assert [(one.level, one.since) for one in by_urgency(given)] == [
        ("act", "2026-03"),
        ("act", "2026-01"),
        ("know", "2026-05"),
        ("know", None),
    ]


def test_manually_paused_rollout_is_reported_with_the_resume_command() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2")
    cluster.until(lambda: "rollout.updating" in cluster.event_kinds())
    cluster.submit(PauseService(name="shop_web", principal=TEST_USER))
    service = cluster.service()
    problem = service_problem(cluster.view, service, service_condition(cluster.view, service))
    assert problem is not None
    assert (problem.level, problem.what) == ("know", "shop_web: update paused: by somebody")
    assert "stackd service resume shop_web" in problem.next


def test_stack_status_message_prefers_a_service_that_waits_for_a_dependency() -> None:
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    deploy_with_migration(cluster, "v2", image="never ends")
    (stack,) = cluster.view.stacks.values()
    assert stack_view(cluster.view, stack).message == "waits until shop_migrate has completed (0 of 1)"
