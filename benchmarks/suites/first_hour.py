"""What people wait for in their first hour with stackd: one function per figure.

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

from benchmarks.suites.single_node import SERVICE, STACKD, EngineNode, our_node, seconds
from benchmarks.suites.spec import a_usual_file
from benchmarks.support.demo_timing import demo_answers
from benchmarks.support.figures import figure, ratio
from tests.support.hosts.dockerd import wait_until

LOG_LINES = 200_000
ROUNDS = 3


def logs_over_docker() -> None:
    """`stackd service logs` of many short lines, against `docker logs` of the same container."""
    with our_node() as node:
        _logs_of(node)


def _logs_of(node: EngineNode) -> None:
    node.apply(f"""name: bench
services:
  web:
    image: "{node.image}"
    command: [sh, -c, "seq {LOG_LINES}; exec sleep 100000"]
    stop_grace_period: 1s
""")
    node.until(lambda service: service.running == 1)
    (container,) = node.containers()
    wait_until(lambda: node.engine.docker("logs", "--tail", "1", container) == f"{LOG_LINES}\n", 120, "the log isn't complete")

    def wall(*command: str) -> float:
        """The median of several runs that each bring every line."""

        def once() -> None:
            shown = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=600).stdout
            if shown.count(b"\n") != LOG_LINES:
                raise RuntimeError(f"{command[0]} shows {shown.count(10)} lines")

        return statistics.median(seconds(once) for _ in range(ROUNDS))

    docker = wall("docker", "-H", node.engine.url, "logs", container)
    ours = wall(*STACKD, "service", "logs", SERVICE, "--host", f"unix://{node.data_dir}/stackd.sock")
    ratio("logs_200k_lines_over_docker", ours, docker, lines=LOG_LINES)


def validate_command() -> None:
    """`stackd validate` of one usual file, from Enter to the prompt."""
    text = a_usual_file()
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(text)
        file.flush()
        command = [*STACKD, "validate", "-f", file.name]
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}

        def run() -> None:
            subprocess.run(command, check=True, capture_output=True, timeout=60, env=environment)

        run()  # from now on its modules are compiled, as they are after an installation
        runs = [seconds(run) for _ in range(9)]
    figure("validate_5kb_command_s", statistics.median(runs), "s", bytes=len(text))


FIGURES: dict[str, Callable[[], None]] = {"logs": logs_over_docker, "validate": validate_command, "demo": demo_answers}


def main(arguments: Sequence[str] = ()) -> int:
    """Print the figures that are named, or all of them, one a line."""
    parser = argparse.ArgumentParser(prog="first-hour", description=__doc__)
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help=f"one of {', '.join(FIGURES)}; all by default")
    chosen = parser.parse_args(arguments).figures or list(FIGURES)
    if unknown := set(chosen) - FIGURES.keys():
        parser.error(f"no such figure: {', '.join(sorted(unknown))}")
    for name in chosen:
        FIGURES[name]()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
