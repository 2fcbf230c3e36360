"""Benchmark of a push that a source's builder deploys, beside Compose on the same engine: `make bench NAME=builds`.

The image has 10,000 files of random data, and each round changes one line. Needs root, dockerd, git, docker-compose and a
static busybox.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.api.control.service import SYNC, SyncRequest
from tests.support.builders.sources import Repository
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.archives import busybox_image, docker_archive, tar_of

FILES = 10_000
SECONDS = 600.0
STACKD_PORT = 8080
COMPOSE_PORT = 8081

COMPOSE = """
services:
  web:
    build: .
    command: [sh, -c, "trap exit TERM; httpd -f -p 80 -h /www & wait"]
    ports: ["{port}:80"]
"""


class Application:
    """A developer's clone of an application, and the bare repository that it is pushed to."""

    def __init__(self, home: Path, name: str, port: int) -> None:
        self.port = port
        self.remote = home / f"{name}.git"
        self.clone = Repository(home / "developer" / name)
        self.clone.git("init", "--quiet", "--bare", "--initial-branch=main", str(self.remote))
        self.clone.commit({".stackd.yaml": "build: true\n", "compose.yaml": COMPOSE.format(port=port)})

    def release(self, node: ClusterNode, base: str, deploy: Callable[[], object]) -> float:
        """Change a line, and return the seconds from its push to the first answer with it."""
        line = f"{time.time_ns()}\n"
        self.clone.commit({"Dockerfile": f"FROM {base}\nCOPY index.html /www/\n", "index.html": line})
        began = time.monotonic()
        self.clone.git("push", "--quiet", str(self.remote), "main")
        deploy()
        answers = partial(_answers, f"http://{node.host_of.address}:{self.port}/", line)
        node.host_of.call(lambda: wait_until(answers, SECONDS, f"the new version does not answer on port {self.port}"))
        return time.monotonic() - began


def _answers(url: str, line: str) -> bool:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), opener.open(url, timeout=1) as response:
        return bool(response.read() == line.encode())
    return False


class Comparison:
    """The same application under stackd and under Compose."""

    def __init__(self, home: Path, node: ClusterNode, engine: PrivateDockerd) -> None:
        self._node = node
        self._ours = Application(home, "shop", STACKD_PORT)
        self._theirs = Application(home, "other", COMPOSE_PORT)
        self._checkout = Repository(home / "other")
        self._compose_variables = {**os.environ, **node.environment, "DOCKER_HOST": engine.url}
        self._run("source", "add", "shop", "--git", self._ours.remote, "--builder", "self", "--detach")

    def release_with_stackd(self, base: str) -> float:
        seconds = self._ours.release(self._node, base, self._notify)
        self._run("sync", "--wait")
        return seconds

    def release_with_compose(self, base: str) -> float:
        return self._theirs.release(self._node, base, self._pull_and_compose)

    def _notify(self) -> None:
        """Make the source poll, as a webhook does."""
        with self._node.client() as client:
            client.call(SYNC, SyncRequest(source="shop", only_news=True))

    def _pull_and_compose(self) -> None:
        self._checkout.git("pull", "--quiet", str(self._theirs.remote), "main")
        command = ["docker-compose", "up", "-d", "--build"]
        done = subprocess.run(command, cwd=self._checkout.path, env=self._compose_variables, capture_output=True, check=False)
        if done.returncode:
            raise RuntimeError(f"docker-compose failed: {done.stderr.decode()}")

    def _run(self, *arguments: str | Path) -> None:
        done = self._node.cli(*arguments, seconds=SECONDS)
        if done.code:
            raise RuntimeError(f"stackd {arguments[0]} failed: {done.err}")


def _peak_memory_mib(node: ClusterNode) -> float:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.pid}/status").read_text())[0]) / 1024


def _stored_bytes(node: ClusterNode) -> int:
    return sum(path.stat().st_size for path in (node.data / "content").iterdir())


def _load_base(home: Path, engine: PrivateDockerd, name: str, megabytes: int) -> None:
    files = {f"lib/{number}": os.urandom(megabytes * 1_000_000 // FILES) for number in range(FILES)}
    (home / "base.tar").write_bytes(busybox_image(tar_of(files), form=docker_archive, name=name))
    subprocess.run(["docker", "-H", engine.url, "load", "-i", home / "base.tar"], check=True, capture_output=True)
    (home / "base.tar").unlink()


def _measure(home: Path, node: ClusterNode, engine: PrivateDockerd, megabytes: int, rounds: int) -> None:
    _load_base(home, engine, "base:small", 10)
    _load_base(home, engine, "base:large", megabytes)
    comparison = Comparison(home, node, engine)
    comparison.release_with_stackd("base:small")
    with_small = _peak_memory_mib(node)
    figure("first_build_to_answer_s", comparison.release_with_stackd("base:large"), "s", image_mb=megabytes)
    comparison.release_with_compose("base:large")

    stored = _stored_bytes(node)
    ours = []
    theirs = []
    for _ in range(rounds):
        ours.append(comparison.release_with_stackd("base:large"))
        theirs.append(comparison.release_with_compose("base:large"))
    figure("changed_line_stored_mb", (_stored_bytes(node) - stored) / rounds / 1e6, "MB")
    medians = {"ours": statistics.median(ours), "base": statistics.median(theirs)}
    figure("push_to_answer_over_compose_s", medians["ours"] - medians["base"], "s", **medians)
    figure("daemon_peak_growth_mib", _peak_memory_mib(node) - with_small, "MiB", with_small_image=with_small)


def main(arguments: Sequence[str] = ()) -> int:
    """Print one JSON line for each figure."""
    parser = argparse.ArgumentParser(prog="builds", description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="size of the image")
    parser.add_argument("--rounds", type=int, default=5, help="number of changed lines")
    options = parser.parse_args(arguments)
    with (
        tempfile.TemporaryDirectory() as folder,
        network_of_hosts(1) as network,
        private_dockerd(namespace=network.hosts[0].namespace, hostname="node1", firewall=True) as engine,
        cluster_of(1, engines=[engine], network=network, started=False) as cluster,
    ):
        cluster[0].environment = build_client(Path(folder))
        cluster.start()
        cluster.form(1)
        _measure(Path(folder), cluster[0], engine, options.megabytes, options.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
