"""Benchmark of the commands that new users wait for: `make bench NAME=first-hour`. Each function measures one figure.

Needs root, dockerd, a static busybox and debootstrap.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence

from benchmarks.suites.single_node import SERVICE, STACKD, DockerBenchNode, docker_node, seconds
from benchmarks.suites.spec import a_typical_file
from benchmarks.support.demo_timing import measure_bare_demo, measure_demo
from benchmarks.support.figures import figure, ratio
from tests.support.hosts.dockerd import wait_until

LOG_LINES = 200_000
ROUNDS = 3


def logs_over_docker() -> None:
    """Compare `stackd service logs` with `docker logs` on a container that has written many short lines."""
    with docker_node() as node:
        _measure_logs(node)


def _measure_logs(node: DockerBenchNode) -> None:
    node.apply(f"""name: bench
services:
  web:
    image: "{node.image}"
    command: [sh, -c, "seq {LOG_LINES}; exec sleep 100000"]
    stop_grace_period: 1s
""")
    node.until(lambda service: service.running == 1)
    (container,) = node.containers()
    wait_until(
        lambda: node.engine.docker("logs", "--tail", "1", container) == f"{LOG_LINES}\n",
        120,
        "the container did not write all log lines",
    )

    def median_wall_seconds(*command: str) -> float:
        """Return the command's median wall time in seconds, checking that each run prints every log line."""

        def once() -> None:
            output = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=600).stdout
            if output.count(b"\n") != LOG_LINES:
                raise RuntimeError(f"{command[0]} printed {output.count(10)} lines, expected {LOG_LINES}")

        return statistics.median(seconds(once) for _ in range(ROUNDS))

    docker = median_wall_seconds("docker", "-H", node.engine.url, "logs", container)
    ours = median_wall_seconds(*STACKD, "service", "logs", SERVICE, "--host", f"unix://{node.data_dir}/stackd.sock")
    ratio("logs_200k_lines_over_docker", ours, docker, lines=LOG_LINES)


def validate_command() -> None:
    """Measure the wall time of `stackd validate` on a typical stack file, including interpreter startup."""
    text = a_typical_file()
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(text)
        file.flush()
        command = [*STACKD, "validate", "-f", file.name]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}

        def run() -> None:
            subprocess.run(command, check=True, capture_output=True, timeout=60, env=environment)

        run()  # warm-up: writes the bytecode cache, which an installation already has
        runs = [seconds(run) for _ in range(9)]
    figure("validate_5kb_command_s", statistics.median(runs), "s", bytes=len(text))


FIGURES: dict[str, Callable[[], None]] = {
    "logs": logs_over_docker,
    "validate": validate_command,
    "demo": measure_demo,
    "bare-demo": measure_bare_demo,
}


def main(arguments: Sequence[str] = ()) -> int:
    """Measure the named figures, or all of them, and print one JSON line for each."""
    parser = argparse.ArgumentParser(prog="first-hour", description=__doc__)
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help=f"one of {', '.join(FIGURES)}; all by default")
    chosen = parser.parse_args(arguments).figures or list(FIGURES)
    if unknown := set(chosen) - FIGURES.keys():
        parser.error(f"unknown figure: {', '.join(sorted(unknown))}")
    for name in chosen:
        FIGURES[name]()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
