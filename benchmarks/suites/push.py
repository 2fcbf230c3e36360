"""The time from `git push` until a changed line answers, beside Compose on the same engine: `make bench NAME=push`.

`stackd launch --webhook` sets up a site from a private Gitea. For Compose, `git pull && docker compose up -d --build` runs on
the server as soon as the push has ended. Needs root, dockerd, docker-compose, HAProxy, Gitea, sshd and a static busybox.

stackd's phases end when the push returns (`push`), the webhook arrives (`forge`), the builder has the files (`fetch`), the
manager receives the image (`build`), and the new version answers (`start`).
"""

from __future__ import annotations

import argparse
import http.client
import io
import shlex
import ssl
import statistics
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, redirect_stdout
from functools import partial
from pathlib import Path

from benchmarks.support.figures import figure
from tests.support.hosts.laptop import Laptop, laptop_with_servers
from tests.support.hosts.pushed_site import COMPOSE_PORT, FILES, launch_site

TIMEOUT_SECONDS = 120
POLL_SECONDS = 0.02

Phases = dict[str, float]


class SiteConnection(http.client.HTTPConnection):
    """An HTTPS connection to shop.test at a given address."""

    def connect(self) -> None:
        super().connect()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        self.sock = context.wrap_socket(self.sock, server_hostname="shop.test")


def _answers(connection: http.client.HTTPConnection, line: str) -> bool:
    try:
        connection.request("GET", "/", headers={"Host": "shop.test"})
        return connection.getresponse().read() == line.encode()
    except OSError, http.client.HTTPException:
        connection.close()
        return False


def _time_phases(ends: Mapping[str, Callable[[], bool]]) -> Phases:
    """Wait for the end of each phase in turn, and return their seconds."""
    phases = {}
    for name, has_ended in ends.items():
        began = time.monotonic()
        while not has_ended():
            if time.monotonic() - began > TIMEOUT_SECONDS:
                raise TimeoutError(f"the phase {name} does not end")
            time.sleep(POLL_SECONDS)
        phases[name] = time.monotonic() - began
    return phases


class Comparison:
    """The same application in two repositories: `shop` for stackd, and `other` for Compose."""

    def __init__(self, laptop: Laptop) -> None:
        self._laptop = laptop
        self._node = laptop.cluster[0]
        self._log = self._node.home / "daemon.log"
        launch_site(self._laptop)
        laptop.create_repository("other", FILES)
        laptop.run("git clone -q $(git remote get-url origin) ~/server")

    def release_with_stackd(self) -> Phases:
        known = self._log.stat().st_size
        contents = self._node.data / "content"
        stored = set(contents.iterdir())
        ends: dict[str, Callable[[], bool]] = {
            "forge": partial(self._is_logged, "webhook accepted", known),
            "fetch": partial(self._is_logged, "building: services", known),
            "build": lambda: not stored.issuperset(contents.iterdir()),
        }
        phases = self._release("shop", SiteConnection(self._laptop.addresses[0], 443, timeout=5), ends)
        self._laptop.run("stackd sync shop --wait")
        return phases

    def release_with_compose(self) -> Phases:
        variables = self._node.environment | {"DOCKER_HOST": self._node.engine.url}
        on_server = shlex.join((*self._node.where, "env", *map("=".join, variables.items())))
        ends = {
            "pull": partial(self._run, f"cd ~/server && {on_server} git pull -q"),
            "up": partial(self._run, f"cd ~/server && {on_server} docker-compose up -d --build"),
        }
        return self._release("other", http.client.HTTPConnection(self._laptop.addresses[0], COMPOSE_PORT, timeout=5), ends)

    def _release(self, name: str, site: http.client.HTTPConnection, ends: Mapping[str, Callable[[], bool]]) -> Phases:
        line = str(time.time_ns())
        self._run(f"cd ~/{name} && printf {line} >index.html && git commit -qam change")
        ends = {"push": partial(self._run, f"git -C ~/{name} push -q"), **ends, "start": partial(_answers, site, line)}
        with closing(site):
            phases: Phases = self._node.host_of.call(lambda: _time_phases(ends))
        return phases

    def _run(self, command: str) -> bool:
        self._laptop.run(command)
        return True

    def _is_logged(self, text: str, offset: int) -> bool:
        return text.encode() in self._log.read_bytes()[offset:]


def _report(system: str, rounds: Sequence[Phases]) -> float:
    """Print the medians of a system's total and phases, and return the first."""
    total = statistics.median(sum(phases.values()) for phases in rounds)
    medians = {name: statistics.median(phases[name] for phases in rounds) for name in rounds[0]}
    figure("push_to_answer_s", total, "s", system=system, **medians)
    return total


def main(arguments: Sequence[str] = ()) -> int:
    """Print one JSON line for each figure."""
    parser = argparse.ArgumentParser(prog="push", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="number of changed lines (default: %(default)s)")
    options = parser.parse_args(arguments)
    ours = []
    theirs = []
    with (
        tempfile.TemporaryDirectory() as folder,
        redirect_stdout(io.StringIO()),  # the laptop echoes its commands
        laptop_with_servers(Path(folder), 1) as laptop,
    ):
        comparison = Comparison(laptop)
        comparison.release_with_compose()
        for _ in range(options.rounds):
            ours.append(comparison.release_with_stackd())
            theirs.append(comparison.release_with_compose())
    base = _report("compose", theirs)
    without_forge = statistics.median(sum(phases.values()) - phases["forge"] for phases in ours)
    figure("push_answers_after_compose_s", _report("stackd", ours) - base, "s", without_forge=without_forge - base)
    return 0
