"""What the first screen says of usual faults: what is wrong, what still works, and what to do. The errors are in the words that
real nodes report."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from stackd.api.views import ProblemView
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, ReportSource
from stackd.engine.state.model import Source
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import SYSTEM, NodeTrouble, SourceKind
from stackd.manager import views as present
from stackd.spec.stack import FailureAction, Placement, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings

Fault = Callable[[ToyCluster], None]


def fails(error: str, state: TaskState = TaskState.FAILED, times: int = 3, **fields: object) -> Fault:
    """The service's task ends so, again and again."""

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
    cluster.alive.clear()  # it gets no further
    error = "no room on the host's disk: [Errno 28] No space left on device"
    cluster.report(task, TaskState.PREPARING, error=error)


def node_away(cluster: ToyCluster) -> None:
    cluster.join(2)
    cluster.crash(2)


def source_says(**fields: object) -> Fault:
    def happen(cluster: ToyCluster) -> None:
        cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        cluster.submit(ReportSource(name="main", seen="8c0d2e1f", **fields))  # type: ignore[arg-type]  # as each case has it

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
        "its task doesn't run",
        "correct the image's name or tag, or push it: `stackd image push`",
    ),
    "registry away": (
        fails('Get "https://registry.example.com/v2/": dial tcp 192.0.2.1:443: connection refused', TaskState.REJECTED),
        "shop_web.1 rejected 3 times",
        'Get "https://registry.example.com/v2/": dial tcp 192.0.2.1:443: connection refused',
        "its task doesn't run",
        "check the image's name, and that host1 reaches the registry; `stackd image push` needs no registry",
    ),
    "no login": (
        fails("without a login nobody may pull registry.example.com/shop/web", TaskState.REJECTED),
        "shop_web.1 rejected 3 times",
        "without a login nobody may pull registry.example.com/shop/web",
        "its task doesn't run",
        "give the cluster a login for the registry: `stackd registry login HOST`",
    ),
    "no node with a label": (
        no_label,
        "shop_web.1 can't be placed",
        "no suitable node (scheduling constraints not satisfied on 1 node): node.labels.gpu == yes",
        "its task doesn't run",
        "`stackd node update --label-add gpu=yes host1`, or change the constraints; `stackd why shop_web` compares the nodes",
    ),
    "port taken": (
        fails("port 8080/tcp is already in use on this host (by nginx, process 812)"),
        "shop_web.1 failed 3 times",
        "port 8080/tcp is already in use on this host (by nginx, process 812)",
        "its task doesn't run",
        "stop what has the port, or publish another one",
    ),
    "crash loop": (
        fails("task: non-zero exit (3)", exit_code=3, last_lines=("no such table: carts",)),
        "shop_web.1 failed 3 times",
        "task: non-zero exit (3)",
        "its task doesn't run",
        "`stackd service logs shop_web` shows its log",
    ),
    "failing health check": (
        fails("task: non-zero exit (143): unhealthy container: connection refused", exit_code=143),
        "shop_web.1 failed 3 times",
        "task: non-zero exit (143): unhealthy container: connection refused",
        "its task doesn't run",
        "mend what the health check finds, or the check; `stackd service logs shop_web` shows the log",
    ),
    "full disk": (
        full_disk,
        "shop_web.1 doesn't get on",
        "no room on the host's disk: [Errno 28] No space left on device",
        "its task doesn't run",
        "free some room on host1: `stackd image prune` there removes images that no task uses",
    ),
    "node away": (
        node_away,
        "node host2 is down",
        "heartbeat expired",
        "other nodes take over its tasks, where they can",
        "start it, or its stackd, again; if it is gone for good: `stackd node rm host2`",
    ),
    "bad YAML in git": (
        source_says(error='shop.yaml:6:7: unknown key "replcas"', error_code="spec.key.unknown"),
        "source main can't be followed",
        'shop.yaml:6:7: unknown key "replcas"',
        "what runs stays as it is",
        "mend it there; `stackd validate` shows all errors",
    ),
    "wrong key for git": (
        source_says(error="git ls-remote: Permission denied (publickey)", error_code="source.git.failed"),
        "source main can't be followed",
        "git ls-remote: Permission denied (publickey)",
        "what runs stays as it is",
        "add the public key to the repository as a deploy key, or use another key:"
        " `stackd source update main --ssh-key KEY --known-hosts FILE`",
    ),
    "removal held back": (
        source_says(held_prune=("blog", "shop")),
        "source main no longer has blog, shop",
        "the removal is held back until somebody approves it",
        "they run on",
        "`stackd sync main --approve-prune` removes them; bring their files back to keep them",
    ),
    "rollback": (
        rollback,
        "shop_web runs the version before the last one",
        "shop_web.1 failed: task: non-zero exit (4)",
        "its task runs",
        "deploy a version that works",
    ),
}


@pytest.mark.parametrize("name", FAULTS)
def test_the_first_screen_says_what_is_wrong_and_what_to_do(name: str) -> None:
    happen, what, why, effect, then = FAULTS[name]
    cluster = ToyCluster()
    happen(cluster)
    problems = present.status_view(cluster.view, leader="host1", version="1", looks={}).problems or ()
    found: ProblemView = problems[0]
    assert (found.what, found.why, found.effect, found.next) == (what, why, effect, then)
    assert found.level == ("know" if name == "rollback" else "act")


@pytest.mark.parametrize(
    ("reason", "then"),
    [
        ("nothing can be written to its data directory (No space left on device)", "free some room on host1"),
        ("no room where its Docker engine keeps containers", "free some room on host1"),
        ("no answer from its Docker engine", "start Docker on host1"),
        ("no more processes can be made on it", "end processes on host1"),
    ],
)
def test_a_node_that_cant_work_is_shown_with_what_to_do(reason: str, then: str) -> None:
    cluster = ToyCluster()
    cluster.trouble(1, NodeTrouble(reason=reason))
    (found,) = present.status_view(cluster.view, leader="host1", version="1", looks={}).problems or ()
    assert found.why == reason
    assert found.next.startswith(then)
