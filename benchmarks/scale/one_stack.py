"""What work on one stack costs the daemon among 300 stacks, over its cost among 30.

Each figure is the daemon's CPU time during a command and the pause after it, as the median of five runs. The node is an entry
node, and only `stack0` has a task.

commit_cpu_300_over_30          `sync --wait --commit` of one changed line, in a stack without tasks
release_cpu_300_over_30         the same, which replaces the task
plan_cpu_300_over_30            `plan` of that stack's folder, with one changed line
why_cpu_300_over_30             `why` of that stack
rollback_cpu_300_over_30        `rollback` of that stack, which replaces the task
status_cpu_300_over_30          `status`, which lists all stacks
hazard_commit_cpu_300_over_30   a commit that is stopped, because it uses an unset variable
hazard_status_cpu_300_over_30   `status` after it
needs_cpu_300_over_30           a commit that changes a stack and one that needs it
variable_cpu_300_over_30        a commit that changes a shared variable, which one stack uses
idle_cpu_300_over_30            ten seconds without a command
upgrade_cpu_300_over_30         the first start on the previous release's state, until the source is polled. It is run once, and
                                `restart_cpu_300_over_30` is the start after it.
"""

from __future__ import annotations

import contextlib
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.scale.stack_folders import stack_file, stack_folders
from benchmarks.support.figures import ratio
from tests.released.releases import PREVIOUS_RELEASE, Release
from tests.support.builders.sources import Repository, write
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.node import STACKD

FEW, MANY = 30, 300
RUNS = 5
TIMEOUT_SECONDS = 600.0
PAUSE_SECONDS = 0.5
"""Time for what follows a command, such as the removal of a task."""
IDLE_SECONDS = 10.0

RUNNING, EDITED, NEEDED, NEEDING, SHARING = range(5)
"""The numbers of the stacks that have a role."""
_SETTINGS = f"variables: [common.env]\nstacks:\n  stack{NEEDING}: {{needs: [stack{NEEDED}]}}\n"


class _Bench:
    """A node that follows a repository, and the daemon's CPU seconds for each run of each operation."""

    def __init__(self, node: ClusterNode, repository: Repository) -> None:
        self.node = node
        self.repository = repository
        self.costs: dict[str, list[float]] = defaultdict(list)

    def command(self, *arguments: str | Path, code: int = 0) -> None:
        done = self.node.cli(*arguments, seconds=TIMEOUT_SECONDS)
        if done.code != code:
            raise AssertionError(f"stackd {arguments[0]} exited with {done.code}: {done.out}{done.err}")

    def follow(self, files: dict[str, str | None]) -> None:
        self.node.init()
        self.command("node", "update", "--entry", "on", self.node.name)
        self.repository.commit(stack_folders(range(1)))
        self.command("source", "add", "ops", "--git", self.repository.path, "--interval", "24h", "--allow", "host")
        self.push(files)

    def push(self, files: dict[str, str | None], code: int = 0) -> None:
        self.command("sync", "ops", "--wait", "--commit", self.repository.commit(files), code=code)

    @contextlib.contextmanager
    def timed(self, name: str) -> Iterator[None]:
        before = self.cpu_seconds()
        yield
        time.sleep(PAUSE_SECONDS)
        self.costs[name].append(self.cpu_seconds() - before)

    def cpu_seconds(self) -> float:
        """Return the daemon's CPU time, from the clock of clock_getcpuclockid(3). `/proc` has only hundredths."""
        return time.clock_gettime(~self.node.pid << 3 | 2)


@contextlib.contextmanager
def _bench() -> Iterator[_Bench]:
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory, cluster_of(1, started=False) as cluster:
        yield _Bench(cluster[0], Repository(Path(directory) / "ops"))


def _everyday_work(bench: _Bench, version: int) -> None:
    with bench.timed("commit"):
        bench.push(stack_file(EDITED, version))
    with bench.timed("release"):
        bench.push(stack_file(RUNNING, version, replicas=1))
    write(bench.repository.path, stack_file(RUNNING, -version, replicas=1))
    with bench.timed("plan"):
        bench.command("plan", "-f", bench.repository.path / f"stack{RUNNING}")
    bench.repository.git("checkout", "--quiet", ".")
    with bench.timed("why"):
        bench.command("why", f"stack{RUNNING}")
    with bench.timed("status"):
        bench.command("status")


def _new_features(bench: _Bench, version: int) -> None:
    with bench.timed("needs"):
        bench.push(stack_file(NEEDED, version) | stack_file(NEEDING, version))
    with bench.timed("variable"):
        bench.push({"common.env": f"SHARED={version}\n"})
    with bench.timed("hazard_commit"):
        bench.push(stack_file(EDITED, version, extra="${UNSET}"), code=1)
    with bench.timed("hazard_status"):
        bench.command("status")
    bench.push(stack_file(EDITED, version))


def _work_costs(stacks: int) -> dict[str, list[float]]:
    with _bench() as bench:
        bench.node.start()
        shared = {".stackd.yaml": _SETTINGS, "common.env": "SHARED=0\n"} | stack_file(SHARING, extra="${SHARED}")
        bench.follow(stack_folders(range(stacks)) | shared | stack_file(RUNNING, replicas=1))
        for version in range(1, RUNS + 1):
            _everyday_work(bench, version)
            _new_features(bench, version)
        for version in range(RUNS + 1, 2 * RUNS + 1):  # last, because later releases are compared with each rollback
            bench.push(stack_file(RUNNING, version, replicas=1))
            with bench.timed("rollback"):
                bench.command("rollback", f"stack{RUNNING}")
        with bench.timed("idle"):
            time.sleep(IDLE_SECONDS - PAUSE_SECONDS)
        return bench.costs


def _upgrade_costs(stacks: int) -> dict[str, list[float]]:
    with _bench() as bench:
        bench.node.program = Release(PREVIOUS_RELEASE).program
        bench.node.start()
        bench.follow(stack_folders(range(stacks)))
        bench.node.program = (*STACKD, "--")  # unlike STACKD, it isn't forked from a process that has done the imports
        for name in ("upgrade", "restart"):
            bench.node.stop()
            bench.node.start()
            bench.command("sync", "ops", "--wait")
            bench.costs[name].append(bench.cpu_seconds())
        return bench.costs


def _report(costs_at: Callable[[int], dict[str, list[float]]], scale: float) -> None:
    few, many = (max(SHARING + 1, round(size * scale)) for size in (FEW, MANY))
    small, large = costs_at(few), costs_at(many)
    for name in small:
        ratio(f"{name}_cpu_{many}_over_{few}", statistics.median(large[name]), statistics.median(small[name]))


def measure_work(scale: float) -> None:
    _report(_work_costs, scale)


def measure_upgrade(scale: float) -> None:
    _report(_upgrade_costs, scale)
