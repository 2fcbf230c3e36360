"""Benchmark of the dashboard (`stackd ui`) on a large cluster: `make bench NAME=web`. Needs root and Chromium.

One manager runs as a daemon. Its nodes are real agents with simulated executors, and run 1,000 tasks. Services are scaled up
and down continuously, so that about 20 task records change per second. The benchmark measures the download size, the browser's
frame rate, and the manager's CPU cost for ten more viewers. Hosts are network namespaces.
"""

from __future__ import annotations

import argparse
import gzip
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import cycle
from pathlib import Path

import msgspec

from benchmarks.suites.agents import cpu_seconds, seconds_until, simulated_agents
from benchmarks.support.figures import figure
from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.service import SCALE, ScaleRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.base.errors import StackdError
from stackd.web.compression import LEVEL
from stackd.web.server import load_static_files
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import ClusterNode, cluster_of

NODES = 24
STACKS = 10
SERVICES = 5
REPLICAS = 20
VIEWERS = 10
CHANGES_PER_S = 20.0
SECONDS = 8.0

FRAMES = """new Promise((done) => {
  const began = performance.now();
  let frames = 0;
  const draw = () => {
    frames += 1;
    const passed = performance.now() - began;
    passed < %d ? requestAnimationFrame(draw) : done((1000 * frames) / passed);
  };
  requestAnimationFrame(draw);
})"""


def stack(name: str) -> str:
    services = "".join(
        f"  part{number}:\n    image: registry.example.com/{name}/part{number}:1.{number}\n    deploy:\n"
        f"      replicas: {REPLICAS}\n      resources: {{reservations: {{cpus: '0.01', memory: 10M}}}}\n"
        for number in range(SERVICES)
    )
    return f"name: {name}\nservices:\n{services}"


class DashboardViewer:
    """A subscriber to the dashboard stream that counts the task updates it receives."""

    def __init__(self, node: ClusterNode) -> None:
        self.first = b""
        self.tasks = 0
        """Number of task records received after the initial snapshot."""
        self._client = Client(node.host)
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def _read(self) -> None:
        with suppress(StackdError):
            for one in self._client.stream(WATCH_DASHBOARD, Empty()):
                if self.first:
                    self.tasks += len(msgspec.json.decode(one.news).get("tasks", ()))
                self.first = self.first or one.news

    def close(self) -> None:
        self._client.close()
        self._thread.join()


@contextmanager
def continuous_scaling(node: ClusterNode) -> Iterator[None]:
    """Scale each service down by one task and up again, for the duration of the block. Each step changes about six records."""
    ended = threading.Event()
    names = cycle([f"stack{index}_part{number}" for index in range(STACKS) for number in range(SERVICES)])
    replicas = cycle([REPLICAS - 1] * STACKS * SERVICES + [REPLICAS] * STACKS * SERVICES)

    def scale() -> None:
        with node.client() as client:
            for name, count in zip(names, replicas, strict=False):
                client.call(SCALE, ScaleRequest(name=name, replicas=count))
                if ended.wait(4 / CHANGES_PER_S):
                    return

    thread = threading.Thread(target=scale)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def cpu_percent(node: ClusterNode) -> float:
    """Return the manager's CPU use over the next SECONDS, in percent."""
    before, began = cpu_seconds(node.pid), time.monotonic()
    time.sleep(SECONDS)
    return 100 * (cpu_seconds(node.pid) - before) / (time.monotonic() - began)


def all_have_snapshot(watchers: Sequence[DashboardViewer]) -> bool:
    return all(one.first for one in watchers)


def measure_viewers(node: ClusterNode) -> None:
    """Measure the manager's additional CPU use for ten dashboard viewers, on an idle and on a changing cluster."""
    for name, load in (("", False), ("_busy", True)):
        with continuous_scaling(node) if load else nullcontext():
            time.sleep(2)
            without = cpu_percent(node)
            watchers = [DashboardViewer(node) for _ in range(VIEWERS)]
            seconds_until(partial(all_have_snapshot, watchers), "all viewers have received the snapshot")
            time.sleep(2)
            task_updates = watchers[0].tasks
            with_them = cpu_percent(node)
            task_updates = watchers[0].tasks - task_updates
            for one in watchers:
                one.close()
        more = {"without": without, "with_them": with_them, "changes_per_s": task_updates / SECONDS}
        figure(f"manager_cpu_percent_10_viewers{name}", with_them - without, "%", **more)


def measure_frame_rate(node: ClusterNode, screenshot: str) -> None:
    """Measure the frame rate of the two dashboard views that show all tasks, and report the lower one."""
    with (
        tempfile.TemporaryDirectory() as home,
        node.cli_in_background("ui", "--no-browser") as ui,
        Browser(Path(home), enter=node.host_of.enter) as browser,
    ):
        assert ui.stdout is not None
        link = next(word for word in ui.stdout.readline().split() if word.startswith("http://"))
        browser.open(link, f"stack{STACKS - 1}")
        with continuous_scaling(node):
            time.sleep(2)
            now = float(str(browser.run(FRAMES % (1000 * SECONDS))))
            browser.run("location.hash = '#/nodes'")
            browser.wait_for("crowd0-1")
            if screenshot:
                browser.screenshot(Path(screenshot))
            nodes = float(str(browser.run(FRAMES % (1000 * SECONDS))))
        figure("frames_per_s_1000_tasks", min(now, nodes), "1/s", now=now, nodes=nodes)


def main(arguments: Sequence[str] = ()) -> int:
    """Run the dashboard benchmark and print one JSON line per figure."""
    parser = argparse.ArgumentParser(prog="web", description=__doc__)
    parser.add_argument("--picture", default="", metavar="FILE", help="save a screenshot of the nodes view")
    screenshot = parser.parse_args(arguments).picture
    files = load_static_files()
    figure("page_kb_gzip", sum(len(gzip.compress(text, LEVEL)) for text in files.values()) / 1024, "KiB", files=len(files))
    with cluster_of(1) as cluster:
        cluster.form(1)
        manager = cluster[0]
        manager.cli("node", "update", "--availability", "drain", "self")
        with simulated_agents(cluster, NODES) as started:
            seconds_until(lambda: sum(process.connected for process in started) == NODES, "all nodes have joined")
            for index in range(STACKS):
                file = manager.home / f"stack{index}.yaml"
                file.write_text(stack(file.stem))
                waits = () if index == STACKS - 1 else ("--detach",)
                done = manager.cli("apply", "--resolve-image", "never", *waits, "-f", file, seconds=120)
                assert done.code == 0, done.err
            watcher = DashboardViewer(manager)
            seconds_until(lambda: bool(watcher.first), "the initial snapshot has arrived")
            watcher.close()
            size = len(gzip.compress(watcher.first, LEVEL)) / 1024
            figure("first_state_1000_tasks_kb_gzip", size, "KiB", whole_kb=len(watcher.first) / 1024)
            measure_viewers(manager)
            measure_frame_rate(manager, screenshot)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
