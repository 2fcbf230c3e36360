"""How long a newcomer waits: from typing `make demo` to its first answer, where environment and image are there already.

Root with Docker and root with nftables alone are on this machine; root with neither and a normal user are on a bare Debian
(`tests/support/hosts/bare_debian.py`), whose tree is made by debootstrap the first time.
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
"""The one that the hello stack names."""

ROUNDS = 3
LIMIT_SECONDS = 120.0

Shell = Callable[[str], str]
"""Types a line in a checkout; what it says."""


def demo_answers() -> None:
    """The figure is that of the slowest kind of machine; the others stand beside it."""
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
    """Seconds to the first answer."""
    return statistics.median(first_answer(shell, options) for _ in range(ROUNDS))


def first_answer(shell: Shell, options: str) -> float:
    demo = f"make demo ARGS='--once --port {free_port()} {options}'"
    clock = "date +%s%N"
    said = shell(f"{clock}; {demo} | while read -r line; do case $line in *' answers: '*) {clock};; esac; done")
    try:
        start, answered = map(int, said.split())
    except ValueError:
        raise RuntimeError(f"no answer: {said}") from None
    return (answered - start) / 1e9
