"""Benchmark of searching logs and of collecting resource usage, on both executors: `make bench NAME=logs`.

Half of the lines belong to running tasks, and half to a removed stack of the same name. The one daemon is both manager and
node, so its memory and CPU time are upper bounds for either. Needs root, dockerd and a static busybox.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from benchmarks.suites.single_node import (
    BRIDGE_NETWORK,
    SERVICE,
    STACKD,
    BenchNode,
    create,
    docker_node,
    node_without_engine,
    save_image,
    seconds,
)
from benchmarks.support.figures import figure
from stackd.api.control.service import REMOVE_STACK, STATUS, NameRequest
from stackd.api.control.stats import STATS, StatsRequest
from stackd.api.rpc.method import Empty
from stackd.manager.usage.monitor import INTERVAL_SECONDS
from tests.support.hosts.dockerd import wait_until

WRITERS = 5
"""Tasks that write at once. With 100,000 lines each, no log is rotated away."""

ROUNDS = 3
REQUESTS = 20
ERROR_EVERY = 1000

_WRITE = (
    "seq {lines} | sed -e 's|.*|10.0.3.7 - - GET /api/orders/& HTTP/1.1 200 512 Mozilla/5.0 (X11; Linux x86_64)|' "
    "-e '/000 HTTP/s/ 200 / 503 /'; exec sleep 100000"
)


def run(node: BenchNode, *arguments: str) -> int:
    """Run a command, and return the number of lines that it printed."""
    command = [*STACKD, *arguments, "--host", f"unix://{node.data_dir}/stackd.sock"]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=900).stdout.count(b"\n")


def remove_stack(node: BenchNode) -> None:
    node.client.call(REMOVE_STACK, NameRequest(name="bench"))
    wait_until(lambda: not node.client.call(STATUS, Empty()).stacks, 600, "the stack was not removed")


def write_logs(node: BenchNode, lines: int, expected_writers: int) -> None:
    service = {"image": node.image, "command": ["sh", "-c", _WRITE.format(lines=lines)], "stop_grace_period": "0s"}
    services = {"web": service | {"deploy": {"replicas": WRITERS}}}
    node.apply(json.dumps({"name": "bench", "x-stackd": {"executor": node.executor}, "services": services}))
    node.until(lambda one: one.running == WRITERS)
    wait_until(lambda: run(node, "logs", SERVICE, "--grep", f"/{lines} ") == expected_writers, 600, "lines are missing")


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory_mib(pid: int, field: str) -> float:
    return int(re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def measure_search(node: BenchNode, name: str, options: Sequence[str], expected: int, rounds: int, **more: float | str) -> None:
    """Print the median wall time of `stackd logs`, with the daemon's CPU time per run and the growth of its memory."""

    def once() -> None:
        if (found := run(node, "logs", "bench", *options)) != expected:
            raise RuntimeError(f"{name}: {found} lines, expected {expected}")

    pid = node.process.pid
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    memory, cpu = memory_mib(pid, "VmRSS"), cpu_seconds(pid)
    wall = statistics.median(seconds(once) for _ in range(rounds))
    growth = memory_mib(pid, "VmHWM") - memory
    figure(name, wall, "s", daemon_cpu_s=(cpu_seconds(pid) - cpu) / rounds, daemon_memory_growth_mib=growth, **more)


def measure_logs(node: BenchNode, executor: str, total: int) -> None:
    lines = total // (2 * WRITERS)
    write_logs(node, lines, WRITERS)
    remove_stack(node)
    write_logs(node, lines, 2 * WRITERS)
    errors = lines // ERROR_EVERY * 2 * WRITERS
    measure_search(node, "grep_1m_lines_s", ("--grep", r"HTTP/\S+ 5\d\d"), errors, ROUNDS, executor=executor, lines=total)
    measure_search(node, "print_1m_lines_s", (), lines * 2 * WRITERS, 1, executor=executor, lines=total)
    remove_stack(node)


def measure_stats(node: BenchNode, executor: str, tasks: int, idle_seconds: float) -> None:
    """Print the CPU time that measuring idle tasks takes, and beside it all CPU time of the idle daemon.

    The periodic measurement can't be turned off for comparison, so its cost is taken from many requests for the same samples.
    """
    create(node, BRIDGE_NETWORK if executor == "docker" else "", tasks)
    node.until(lambda service: service.converged)
    (usage,) = node.client.call(STATS, StatsRequest()).items
    if len(usage.tasks) != tasks:
        raise RuntimeError(f"{len(usage.tasks)} tasks were measured, expected {tasks}")
    time.sleep(idle_seconds / 4)  # the work of the deployment ends
    before = cpu_seconds(node.process.pid)
    time.sleep(idle_seconds)
    percent = 100 * (cpu_seconds(node.process.pid) - before) / idle_seconds
    before = cpu_seconds(node.process.pid)
    with ThreadPoolExecutor(REQUESTS // 4) as pool:
        list(pool.map(lambda _: node.client.call(STATS, StatsRequest()), range(REQUESTS)))
    per_sample = (cpu_seconds(node.process.pid) - before) / (2 * REQUESTS)
    measuring = 100 * per_sample / INTERVAL_SECONDS
    figure("stats_idle_cpu_percent_100_tasks", measuring, "%", daemon_idle_cpu_percent=percent, executor=executor, tasks=tasks)
    figure("stats_command_s", seconds(lambda: run(node, "stats")), "s", executor=executor, tasks=tasks)


@contextmanager
def process_node() -> Iterator[BenchNode]:
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        save_image(archive := Path(directory, "image.tar"))
        with node_without_engine(Path(directory), archive) as node:
            yield node


def main(arguments: Sequence[str] = ()) -> int:
    """Measure both executors, or one, and print one JSON line for each figure."""
    parser = argparse.ArgumentParser(prog="logs", description=__doc__)
    parser.add_argument("--executor", choices=("docker", "process"), help="both by default")
    parser.add_argument("--lines", type=int, default=1_000_000, help="0 skips the logs")
    parser.add_argument("--tasks", type=int, default=100, help="0 skips the resource usage")
    parser.add_argument("--idle-seconds", type=float, default=60.0)
    options = parser.parse_args(arguments)
    for executor in (options.executor,) if options.executor else ("process", "docker"):
        with docker_node() if executor == "docker" else process_node() as node:
            if options.lines:
                measure_logs(node, executor, options.lines)
            if options.tasks:
                measure_stats(node, executor, options.tasks, options.idle_seconds)
    return 0
