"""Benchmark of git sync and rollback on one manager with a local repository of 500 stacks: `make bench NAME=gitops`.

The services have no replicas, so only the sync is measured. Pushes are announced by a webhook with GitHub's signature.
For plans, two workers join and one service runs. Each node has its own network namespace, which needs root.
"""

from __future__ import annotations

import argparse
import hashlib
import hmac
import http.client
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import HISTORY, STATUS, SYNC, HistoryRequest, SyncRequest
from stackd.api.control.sources import PUT_SOURCE, SUSPEND_SOURCE, PutSourceRequest, SuspendSourceRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.api.views import SourceView
from stackd.base.time import SECOND
from stackd.engine.state.values import Role
from stackd.gitops.git.credentials import Credentials
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.hosts.dockerd import wait_until

HOOKS_PORT = 8000
STACKS = 500
PUSHES = 9
POLLS = 20
SECRET = "a secret of the benchmark alone"


class Manager:
    """A running manager and the git repository that it syncs from."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.repository = Repository(directory / "ops")
        self.repository.commit({f"stack{number}.yaml": _stack(0) for number in range(STACKS)})
        self.cluster = cluster
        self.node = cluster[0]
        self.node.options = ("--hooks-addr", f"127.0.0.1:{HOOKS_PORT}")
        self.node.start()
        self.node.init()
        self.client = Client(self.node.host, timeout_seconds=180)
        url, credentials = str(self.repository.path), Credentials(hook=SECRET)
        self.client.call(
            PUT_SOURCE, PutSourceRequest(name="main", new=True, git=url, interval_ns=3600 * SECOND, credentials=credentials)
        )
        self.client.call(SYNC, SyncRequest(source="main"))
        wait_until(lambda: self.source().standing == "converged", 60, "the stacks did not converge")

    def add_workers(self) -> None:
        """Start the other nodes of the cluster, and wait until they have joined."""
        for worker in self.cluster.nodes[1:]:
            worker.start()
            worker.join(self.cluster.token(Role.WORKER), self.node.join_address)
        self.cluster.until_ready(1)

    def push(self, number: int) -> str:
        """Commit a change to one stack, and return the commit ID."""
        return self.repository.commit({"stack7.yaml": _stack(number)})

    def send_webhook(self) -> None:
        """Send the push webhook as a git host would, and wait for the response."""
        signature = hmac.new(SECRET.encode(), b"{}", hashlib.sha256).hexdigest()
        connection = http.client.HTTPConnection("127.0.0.1", HOOKS_PORT, timeout=60)
        self.node.host_of.call(connection.connect)
        connection.request("POST", "/hooks/main?wait", b"{}", {"X-Hub-Signature-256": f"sha256={signature}"})
        response = connection.getresponse()
        assert response.status == 200, response.read()
        connection.close()

    def source(self) -> SourceView:
        (source,) = self.client.call(STATUS, Empty()).sources
        return source

    def cpu_seconds(self) -> float:
        """Return the CPU seconds used by the daemon and its finished child processes."""
        fields = Path(f"/proc/{self.node.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def _stack(number: int) -> str:
    return f'services:\n  web:\n    image: "none:{number}"\n    command: ["sleep", "1000"]\n    deploy: {{replicas: 0}}\n'


@contextmanager
def manager() -> Iterator[Manager]:
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory, cluster_of(3, started=False) as cluster:
        running = Manager(cluster, Path(directory))
        with running.client:
            yield running


def _milliseconds(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return 1000 * (time.perf_counter() - began)


def measure_pushes(node: Manager) -> None:
    """Measure the time from a webhook request to the response that the commit is stored, with a warm git mirror."""
    times = []
    for number in range(1, PUSHES + 1):
        commit = node.push(number)
        times.append(_milliseconds(node.send_webhook))
        assert node.source().label == commit
    figure("push_to_stored_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_single_stack_change(node: Manager) -> None:
    """Measure the time from fetching a commit to storing it: the duration of a git poll that finds a commit, minus that of one
    that finds none.
    """
    times = []
    for number in range(100, 100 + PUSHES):
        sync = lambda: node.client.call(SYNC, SyncRequest(source="main", only_news=True))  # noqa: E731
        empty_poll_ms = _milliseconds(sync)
        node.push(number)
        times.append(_milliseconds(sync) - empty_poll_ms)
    newest = node.client.call(HISTORY, HistoryRequest()).items[0]
    assert {change.service for change in newest.changes} == {"stack7_web"}, "only the changed stack should be deployed"
    figure("one_of_500_stacks_changed_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_rollbacks(node: Manager) -> None:
    """Measure rollbacks, alternating between the last two commits."""
    newest, before = node.repository.git("rev-parse", "HEAD", "HEAD~1").split()
    times = [
        _milliseconds(lambda commit=commit: node.client.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=commit)))  # type: ignore[misc]
        for commit in (before, newest) * (PUSHES // 2)
    ]
    figure("rollback_to_stored_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_plans(node: Manager) -> None:
    """Measure the plan of a branch that updates one running service, with a warm mirror, and a push during such a plan.

    The plan includes both forecasts. The service has a task on each of three nodes, and the branch allows only one per node.
    So the loss of every node is simulated twice: with the change, and without it.
    """
    running = "services: {web: {image: none, command: [sleep, '%d'], x-stackd: {executor: process}, deploy: {replicas: 3, %s}}}"
    node.add_workers()
    node.client.call(PUT_SOURCE, PutSourceRequest(name="main", ref="main", allowed=("host",)))
    node.repository.commit({"stack8.yaml": running % (1000, "")})
    node.client.call(SYNC, SyncRequest(source="main"))
    wait_until(lambda: node.source().standing == "converged", 60, "the service did not start")
    plan = lambda: node.client.call(PLAN_SOURCE, PlanSourceRequest(source="main", ref="change"))  # noqa: E731
    times, pushes, cpu_began = [], [], 0.0
    for number in range(2000, 2001 + PUSHES):
        node.repository.git("checkout", "-qB", "change")
        node.repository.commit({"stack8.yaml": running % (number, "placement: {max_replicas_per_node: 1}")})
        node.repository.git("checkout", "-q", "main")
        times.append(_milliseconds(plan))
        cpu_began = cpu_began or node.cpu_seconds()
    cpu_ms = 1000 * (node.cpu_seconds() - cpu_began) / PUSHES
    last = plan()
    assert [one.name for one in last.services if one.if_crashes] == ["stack8_web"]
    assert any("if any node is lost, stack8_web runs 2 of 3" in one.message for one in last.warnings), last.warnings
    figure(
        "plan_one_of_500_stacks_ms",
        statistics.median(times[1:]),
        "ms",
        worst=max(times[1:]),
        first=times[0],
        cpu=cpu_ms,
        stacks=STACKS,
    )
    with ThreadPoolExecutor(1) as pool:
        for number in range(200, 200 + PUSHES):
            node.push(number)
            planning = pool.submit(plan)
            pushes.append(_milliseconds(node.send_webhook))
            planning.result()
    figure("push_during_plan_ms", statistics.median(pushes), "ms", worst=max(pushes), stacks=STACKS)
    node.repository.commit({"stack8.yaml": _stack(0)})
    node.client.call(SYNC, SyncRequest(source="main"))
    wait_until(lambda: node.source().standing == "converged", 60, "the service did not stop")


def measure_polls(node: Manager) -> None:
    """Measure the CPU time of one git poll that finds no new commit: the daemon's use at one poll per second, minus its idle
    use.
    """
    node.client.call(PUT_SOURCE, PutSourceRequest(name="main", interval_ns=SECOND))
    node.client.call(SYNC, SyncRequest(source="main"))
    polling = _cpu_seconds_while_polling(node)
    node.client.call(SUSPEND_SOURCE, SuspendSourceRequest(name="main"))
    idle = _cpu_seconds_while_polling(node)
    figure("poll_without_news_ms", 1000 * (polling - idle) / POLLS, "ms", idle=1000 * idle / POLLS)


def _cpu_seconds_while_polling(node: Manager) -> float:
    """Let the last change settle, then return the daemon's CPU time over `POLLS` seconds."""
    time.sleep(2)
    began = node.cpu_seconds()
    time.sleep(POLLS)
    return node.cpu_seconds() - began


def main(arguments: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.parse_args(arguments)
    with manager() as node:
        measure_pushes(node)
        measure_single_stack_change(node)
        measure_rollbacks(node)
        measure_plans(node)
        measure_polls(node)
    return 0
