"""Tests of what `stackd status` reports for common faults: the problem, its effect and the fix.

The error texts are those that real nodes report.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from stackd.api.views import ProblemView
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, ReportSource
from stackd.engine.state.model import Source, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, NodeCondition, SourceKind
from stackd.engine.state.values.pending_changes import removal_reasons
from stackd.manager import views
from stackd.spec.stack import FailureAction, Placement, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings

Fault = Callable[[ToyCluster], None]


def fails(error: str, state: TaskState = TaskState.FAILED, times: int = 3, **fields: object) -> Fault:
    """Return a fault in which the service's task repeatedly fails with this error."""

    def happen(cluster: ToyCluster) -> None:
        cluster.run()
        cluster.settle()
        for _ in range(times):
            cluster.until(lambda: len(cluster.running()) == 1)
            cluster.report(cluster.running()[0], state, error=error, **fields)

    return happen


def no_label(cluster: ToyCluster) -> None:
    cluster.run(a_spec(placement=Placement(constraints=("node.labels.gpu == yes",))))


def full_disk(cluster: ToyCluster) -> None:
    cluster.run()
    (task,) = cluster.tasks()
    cluster.alive.clear()  # the task makes no further progress
    error = "no room on the host's disk: [Errno 28] No space left on device"
    cluster.report(task, TaskState.PREPARING, error=error)


def node_away(cluster: ToyCluster) -> None:
    cluster.join(2)
    cluster.crash(2)


def source_says(**fields: object) -> Fault:
    def happen(cluster: ToyCluster) -> None:
        cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        cluster.submit(ReportSource(name="main", seen="8c0d2e1f", **fields))  # type: ignore[arg-type]  # fields differ by case

    return happen


def rollback(cluster: ToyCluster) -> None:
    wanted = settings(update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec("v2"), wanted)
    cluster.until(lambda: any(task.spec == cluster.service().spec for task in cluster.running()))
    (task,) = (task for task in cluster.running() if task.spec == cluster.service().spec)
    cluster.report(task, TaskState.FAILED, error="task: non-zero exit (4)", exit_code=4, last_lines=("bad config",))
    cluster.settle()


FAULTS: dict[str, tuple[Fault, str, str, str, str]] = {
    "missing image": (
        fails("registry.example.com/shop/web has no 1.5 (check its name and tag)", TaskState.REJECTED),
        "shop_web.1 rejected 3 times",
        "registry.example.com/shop/web has no 1.5 (check its name and tag)",
        "0 of 1 task running",
        "correct the image's name or tag in `image`",
    ),
    "registry away": (
        fails('Get "https://registry.example.com/v2/": dial tcp 192.0.2.1:443: connection refused', TaskState.REJECTED),
        "shop_web.1 rejected 3 times",
        'Get "https://registry.example.com/v2/": dial tcp 192.0.2.1:443: connection refused',
        "0 of 1 task running",
        "check the image's name and that host1 can reach the registry",
    ),
    "no login": (
        fails("without a login nobody may pull registry.example.com/shop/web", TaskState.REJECTED),
        "shop_web.1 rejected 3 times",
        "without a login nobody may pull registry.example.com/shop/web",
        "0 of 1 task running",
        "run `stackd registry login HOST` to give the cluster a login for the registry",
    ),
    "no node with a label": (
        no_label,
        "shop_web.1 can't be placed",
        "no suitable node (scheduling constraints not satisfied on 1 node): node.labels.gpu == yes",
        "0 of 1 task running",
        "`stackd node update --label-add gpu=yes host1`",
    ),
    "port taken": (
        fails("port 8080/tcp is already in use on this host (by nginx, process 812)"),
        "shop_web.1 failed 3 times",
        "port 8080/tcp is already in use on this host (by nginx, process 812)",
        "0 of 1 task running",
        "publish a different port in `ports`",
    ),
    "crash loop": (
        fails("task: non-zero exit (3)", exit_code=3, last_lines=("no such table: carts",)),
        "shop_web.1 failed 3 times",
        "task: non-zero exit (3)",
        "0 of 1 task running",
        "run `stackd logs shop_web` to see the log",
    ),
    "failing health check": (
        fails("task: non-zero exit (143): unhealthy container: connection refused", exit_code=143),
        "shop_web.1 failed 3 times",
        "task: non-zero exit (143): unhealthy container: connection refused",
        "0 of 1 task running",
        "run `stackd logs shop_web` to see the log",
    ),
    "full disk": (
        full_disk,
        "shop_web.1 is waiting to start",
        "no room on the host's disk: [Errno 28] No space left on device",
        "0 of 1 task running",
        "free disk space on host1: run `stackd image prune` there to remove unused images",
    ),
    "node away": (
        node_away,
        "node host2 is down",
        "heartbeat expired",
        "its tasks are rescheduled to other nodes where possible",
        "start host2 or its daemon again; to go on without it, run `stackd node rm host2`",
    ),
    "bad YAML in git": (
        source_says(error='shop.yaml:6:7: unknown key "replcas"', error_code="spec.key.unknown"),
        "source main cannot be synced",
        'shop.yaml:6:7: unknown key "replcas"',
        "running services are not affected",
        "run `stackd validate` to list all errors",
    ),
    "wrong key for git": (
        source_says(error="git ls-remote: Permission denied (publickey)", error_code="source.git.failed"),
        "source main cannot be synced",
        "git ls-remote: Permission denied (publickey)",
        "running services are not affected",
        "add the public key to the repository as a deploy key, or use another key:"
        " `stackd source update main --ssh-key KEY --known-hosts FILE`",
    ),
    "removal held back": (
        source_says(removals=removal_reasons(["blog", "shop"], ())),
        "source main no longer has blog, shop",
        "the removal is waiting for approval",
        "the stacks keep running",
        "run `stackd sync main --approve-prune` to remove them, or restore their files to keep them",
    ),
    "rollback": (
        rollback,
        "shop_web was rolled back to its previous version",
        "shop_web.1 failed: task: non-zero exit (4)",
        "1 of 1 task running; on the previous version: shop_web",
        "deploy a version that works with `stackd apply`",
    ),
}


@pytest.mark.parametrize("name", FAULTS)
def test_status_reports_the_cause_effect_and_fix_of_a_common_fault(name: str) -> None:
    happen, what, why, effect, then = FAULTS[name]
    cluster = ToyCluster()
    happen(cluster)
    problems = views.status_view(cluster.view, leader="host1", version="1", looks={}).problems or ()
    found: ProblemView = problems[0]
    assert (found.what, found.why, found.effect, found.next) == (what, why, effect, then)
    assert found.level == ("know" if name == "rollback" else "act")


@pytest.mark.parametrize(
    ("reason", "then"),
    [
        ("nothing can be written to its data directory (No space left on device)", "free disk space on host1"),
        ("no room where its Docker engine keeps containers", "free disk space on host1"),
        ("no answer from its Docker engine", "start Docker on host1"),
        ("no more processes can be made on it", "stop processes on host1"),
    ],
)
def test_status_suggests_a_fix_for_an_unhealthy_node(reason: str, then: str) -> None:
    cluster = ToyCluster()
    cluster.report_condition(1, NodeCondition(reason=reason))
    (found,) = views.status_view(cluster.view, leader="host1", version="1", looks={}).problems or ()
    assert found.why == reason
    assert found.next.startswith(then)


def test_task_between_two_crashes_of_a_paused_update_does_not_count_as_running() -> None:
    cluster = ToyCluster()
    wanted = settings(3, update=UpdateConfig(monitor_ns=60 * SECOND, failure_action=FailureAction.PAUSE))
    cluster.run(a_spec("v1"), wanted)
    cluster.rounds(70, SECOND)
    cluster.run(a_spec("v2"), wanted)

    def new_tasks() -> list[Task]:
        return [task for task in cluster.running() if task.spec == cluster.service().spec]

    cluster.until(lambda: bool(new_tasks()))
    cluster.report(new_tasks()[0], TaskState.FAILED, error="task: non-zero exit (4)", exit_code=4)
    cluster.until(lambda: bool(new_tasks()))
    found = (views.status_view(cluster.view, leader="host1", version="1", looks={}).problems or ())[0]
    assert found.effect.startswith("2 of 3 tasks running, 1 crashing on the new version")
