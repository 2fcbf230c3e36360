"""The cost of thirty days of history, for 200 services and 100 routes on one node.

history_mib                the node's files after a month in which every series was busy and changing
month_plot_s               a month of all services and routes together in 360 points, through a real daemon
month_plot_of_stack_s      the same for one stack of ten services
month_table_s              the month's summary of each series, as `stackd stats --since 30d` asks for it
idle_cpu_over_base         the daemon's CPU time at rest with those tasks and routes, over that of `--base COMMIT`

Both daemons are idle at the same time, so that other load on the machine affects them alike.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import random
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.suites.against import PROJECT, compile_sources, export
from benchmarks.suites.single_node import cpu_seconds
from benchmarks.support.figures import figure, ratio
from stackd.api.control.usage_history import USAGE_HISTORY, UsageHistoryRequest
from stackd.base.time import DAY, HOUR, Instant
from stackd.usage_history.files import HistoryFiles
from stackd.usage_history.frames import Frame
from stackd.usage_history.retention import HOURS_KEPT
from stackd.usage_history.rows import Kind, Row, Series, Usage
from tests.support.hosts.cluster import ClusterNode, cluster_of

STACKS = 20
SERVICES_OF_STACK = 10
ROUTES_OF_STACK = 5
POINTS = 360
ROUNDS = 5
WAIT_SECONDS = 600
SETTLE_SECONDS = 75
MIB = 1024 * 1024


def busy_frame(minute: int, minutes: int, dice: random.Random) -> Frame:
    """Return a frame whose values are all random, so that they compress worse than real ones."""
    rows: dict[str, Row] = {}
    for stack in (f"application{number}" for number in range(STACKS)):
        for number in range(SERVICES_OF_STACK):
            service = f"{stack}_service{number}"
            means = (minutes * dice.randrange(limit) for limit in (20_000, 2**31, 2**24, 2**24))
            peaks = (dice.randrange(limit) for limit in (20_000, 2**31, 20_000, 2**31))
            rows[Series(Kind.USAGE, stack, service).key] = Usage(minutes, minute, minute + minutes - 1, *means, *peaks)
            if number < ROUTES_OF_STACK:
                counts = (minutes * dice.randrange(50_000 >> index) for index in range(14))
                rows[Series(Kind.ROUTE, stack, service, f"site{number}.{stack}.example.com").key] = tuple(counts)
    return Frame(minute=minute, recorded=minutes, rows=rows)


def write_month(directory: Path) -> None:
    """Store a month as a node would. An hour whose detail has expired is generated coarsely, which only saves time."""
    files = HistoryFiles(directory)
    dice = random.Random(1)
    current = time.time_ns() // HOUR
    for age in range(max(HOURS_KEPT.values()) + 1, 0, -1):
        hour = current - age
        step = next((resolution for resolution, hours in HOURS_KEPT.items() if age <= hours + 1), 60)
        files.store((busy_frame(minute, step, dice) for minute in range(60 * hour, 60 * hour + 60, step)), hour + 1)


def measure_month() -> None:
    with cluster_of(1) as cluster:
        cluster.form(managers=1)
        node = cluster[0]
        node.stop()
        write_month(directory := node.data / "history")
        figure("history_mib", sum(512 * file.stat().st_blocks for file in directory.iterdir()) / MIB, "MiB")
        node.start()
        node.eventually(lambda: not node.waiting_for, "the node has a session")
        since = Instant(time.time_ns() - 30 * DAY)
        requests = {
            "month_plot_s": UsageHistoryRequest(since=since, points=POINTS, totals=True, marks=True),
            "month_plot_of_stack_s": UsageHistoryRequest(
                since=since, stack="application7", points=POINTS, totals=True, marks=True
            ),
            "month_table_s": UsageHistoryRequest(since=since),
        }
        for name, request in requests.items():
            cpu = cpu_seconds([node.pid])
            seconds = statistics.median(time_query(node, request) for _ in range(ROUNDS))
            figure(name, seconds, "s", cpu_s=(cpu_seconds([node.pid]) - cpu) / ROUNDS)


def time_query(node: ClusterNode, request: UsageHistoryRequest) -> float:
    with node.client() as client:
        began = time.monotonic()
        history = client.call(USAGE_HISTORY, request)
    assert history.services[0].summary.memory_bytes
    assert history.routes[0].summary.requests
    return time.monotonic() - began


@contextlib.contextmanager
def idle_node(tree: Path) -> Iterator[ClusterNode]:
    """Run the stackd in `tree` as an entry node with all services and routes."""
    with cluster_of(1, started=False) as cluster:
        node = cluster[0]
        node.program = ("env", f"PYTHONPATH={tree}", *node.program)
        cluster.start()
        cluster.form(managers=1)
        assert node.cli("node", "update", "--entry", "on", node.name).code == 0
        for stack in (f"application{number}" for number in range(STACKS)):
            file = node.home / f"{stack}.yaml"
            services = {f"service{number}": web_service(stack, number) for number in range(SERVICES_OF_STACK)}
            file.write_text(json.dumps({"name": stack, "x-stackd": {"executor": "process"}, "services": services}))
            assert node.cli("apply", "--detach", "-f", str(file)).code == 0
        tasks = STACKS * SERVICES_OF_STACK
        node.eventually(lambda: len(node.running_tasks()) == tasks, "all tasks run", WAIT_SECONDS)
        yield node


def web_service(stack: str, number: int) -> dict[str, object]:
    service: dict[str, object] = {"image": "busybox", "command": ["busybox", "httpd", "-f", "-p", "80"], "init": True}
    if number < ROUTES_OF_STACK:
        service["x-stackd"] = {"route": {"host": f"site{number}.{stack}.test", "port": 80, "tls": "off"}}
    return service


def measure_idle(base: str, seconds: float) -> None:
    with tempfile.TemporaryDirectory() as tree:
        export(base, Path(tree))
        compile_sources(PROJECT)
        with idle_node(Path(tree)) as theirs, idle_node(PROJECT) as ours:
            time.sleep(SETTLE_SECONDS)
            before = [cpu_seconds([node.pid]) for node in (ours, theirs)]
            time.sleep(seconds)
            used = [cpu_seconds([node.pid]) - cpu for node, cpu in zip((ours, theirs), before, strict=True)]
            assert [(node.data / "history").exists() for node in (ours, theirs)] == [True, False], "the base must lack history"
    ratio("idle_cpu_over_base", *used, seconds=seconds)


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--base", metavar="COMMIT", help="also compare the idle CPU time with this commit, which lacks history")
    parser.add_argument("--idle-seconds", type=float, default=300.0)
    options = parser.parse_args(arguments)
    measure_month()
    if options.base:
        measure_idle(options.base, options.idle_seconds)
