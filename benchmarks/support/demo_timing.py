"""Time from running `make demo` to its first HTTP response, with the virtual environment and the image already present.

Two setups run on this machine: root with Docker, and root with only nftables. Two run in a minimal Debian: root with neither,
and a normal user. `tests/support/hosts/bare_debian.py` creates that tree with debootstrap on first use.
"""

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
TIMEOUT_SECONDS = 120.0

Shell = Callable[[str], str]
"""A function that runs a shell command in a checkout and returns its output."""


def measure_demo_startup() -> None:
    """Print the demo's time to first response. The main value is the slowest setup's, and each setup is an extra field."""
    run_locally(INSTALL)
    setups = {"nftables": median(run_locally, "--executor process"), "docker": with_docker()}
    with bare_debian("git") as machine:
        result = machine.run(INSTALL, seconds=600)
        if result.returncode:
            raise RuntimeError(result.stderr)
        setups["neither"] = median(lambda line: machine.run(line, user=0).stdout)
        setups["user"] = median(lambda line: machine.run(line, user=USER).stdout)
    figure("demo_answers_s", max(setups.values()), "s", **setups)


def with_docker() -> float:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, python_archive())
        return median(run_locally, f"--docker-host {engine.url}")


def run_locally(line: str) -> str:
    command = ["sh", "-c", line]
    return subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_SECONDS, check=True).stdout


def median(shell: Shell, options: str = "") -> float:
    """Return the median seconds until the demo's first response."""
    return statistics.median(seconds_to_first_response(shell, options) for _ in range(ROUNDS))


def seconds_to_first_response(shell: Shell, options: str) -> float:
    """Time one demo. Closing its output ends it early."""
    demo = f"make demo ARGS='--once --port {free_port()} {options}'"
    clock = "date +%s%N"
    output = shell(f"{clock}; {demo} | while read -r line; do case $line in *' responds: '*) {clock}; break;; esac; done")
    try:
        start, answered = map(int, output.split())
    except ValueError:
        raise RuntimeError(f"the demo printed no response: {output}") from None
    return (answered - start) / 1e9
