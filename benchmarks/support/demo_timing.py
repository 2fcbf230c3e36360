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
"""The image that the demo's hello stack uses."""

ROUNDS = 3
LIMIT_SECONDS = 120.0

Shell = Callable[[str], str]
"""A function that runs a shell command in a checkout and returns its output."""


def demo_answers() -> None:
    """Print the demo's time to first response. The main value is the slowest setup's, and each setup is an extra field."""
    kinds = {"nftables": median(here, "--executor process"), "docker": with_docker()}
    with bare_debian() as machine:
        made = machine.run("make env", seconds=600)
        if made.returncode:
            raise RuntimeError(made.stderr)
        kinds["neither"] = median(lambda line: machine.run(line, user=0).stdout)
        kinds["user"] = median(lambda line: machine.run(line, user=USER).stdout)
    figure("demo_answers_s", max(kinds.values()), "s", **kinds)


def with_docker() -> float:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, python_archive())
        return median(here, f"--docker-host {engine.url}")


def here(line: str) -> str:
    command = ["sh", "-c", line]
    return subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, timeout=LIMIT_SECONDS, check=True).stdout


def median(shell: Shell, options: str = "") -> float:
    """Return the median seconds until the demo's first response."""
    return statistics.median(first_answer(shell, options) for _ in range(ROUNDS))


def first_answer(shell: Shell, options: str) -> float:
    demo = f"make demo ARGS='--once --port {free_port()} {options}'"
    clock = "date +%s%N"
    said = shell(f"{clock}; {demo} | while read -r line; do case $line in *' answers: '*) {clock};; esac; done")
    try:
        start, answered = map(int, said.split())
    except ValueError:
        raise RuntimeError(f"the demo printed no response: {said}") from None
    return (answered - start) / 1e9
