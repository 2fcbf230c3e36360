"""Time from running `make demo` to its first HTTP response, with the virtual environment and the image already present."""

from __future__ import annotations

import statistics
import subprocess
from collections.abc import Callable

from benchmarks.support.figures import figure
from tests.support.hosts.bare_debian import CHECKOUT, USER, bare_debian
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import free_port
from tests.support.images.rootfs import python_archive

IMAGE = "python:3-alpine"
"""The image that the demo's stacks use."""

INSTALL = "make build/demo/.installed"
ROUNDS = 3
TIMEOUT_SECONDS = 600.0

Shell = Callable[[str], str]
"""A function that runs a shell command in a checkout and returns its output."""


def measure_demo() -> None:
    """Time the demo on this machine, with its default executor and on Docker."""
    run_locally(INSTALL)
    figure("demo_answers_s", median(run_locally), "s")
    with private_dockerd() as engine:
        engine.import_image(IMAGE, python_archive())
        figure("demo_on_docker_answers_s", median(run_locally, f"--executor docker --docker-host {engine.url}"), "s")


def measure_bare_demo() -> None:
    """Time the demo on a minimal Debian without Docker or nftables, which debootstrap creates on first use."""
    with bare_debian("git") as machine:
        result = machine.run(INSTALL, seconds=TIMEOUT_SECONDS)
        if result.returncode:
            raise RuntimeError(result.stderr)
        figure("bare_demo_root_answers_s", median(lambda line: machine.run(line, user=0).stdout), "s")
        figure("bare_demo_user_answers_s", median(lambda line: machine.run(line, user=USER).stdout), "s")


def run_locally(line: str) -> str:
    command = ["sh", "-c", line]
    return subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_SECONDS, check=True).stdout


def median(shell: Shell, options: str = "") -> float:
    """Return the median seconds until the demo's first response."""
    return statistics.median(seconds_to_first_response(shell, options) for _ in range(ROUNDS))


def seconds_to_first_response(shell: Shell, options: str) -> float:
    """Time one demo. Closing its output ends it early, which make reports as an error."""
    demo = f"make demo ARGS='--once --port {free_port()} {options}'"
    clock = "date +%s%N"
    output = shell(f"{clock}; {demo} | while read -r line; do case $line in *' responds: '*) {clock}; break;; esac; done")
    try:
        start, answered = map(int, output.split())
    except ValueError:
        raise RuntimeError(f"the demo printed no response: {output}") from None
    return (answered - start) / 1e9
