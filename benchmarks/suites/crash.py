"""The time from a crash to the next answer, beside Compose with `restart: always`: `make bench NAME=crash`.

Both run the same file on one engine, and take turns. Each container has a small or a large database outside any volume, and
is killed once, so no back-off applies. A visitor on another host asks its published port. Needs root, dockerd, docker-compose
and a static busybox.
"""

from __future__ import annotations

import argparse
import http.client
import json
import os
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import count, product
from statistics import median
from typing import NamedTuple

from benchmarks.support.figures import ratio
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

IMAGE = "store:1"
DATABASE = "/app/data/shop.db"
SYSTEMS = ("stackd", "compose")
SIZES_MB = {"small": 1, "large": 200}

STEADY_SECONDS = 15
"""Time after which both systems restart a container at their shortest delay, and stackd has seen its data."""

REST_SECONDS = 4
"""Time for the work that follows a restart, so that it doesn't slow the next one."""

POLL_SECONDS = 0.005
CONNECT_SECONDS = 0.02
"""stackd refuses no connection during a restart. A client that waited for its own next SYN would measure TCP's timer."""

TIMEOUT_SECONDS = 60

PROGRAM = "mkdir -p /tmp/www; cat /proc/sys/kernel/random/uuid >/tmp/www/run; exec httpd -f -p 8000 -h /tmp/www"


class Store(NamedTuple):
    """A service with one container."""

    system: str
    size: str
    port: int

    @property
    def name(self) -> str:
        return f"store{self.port}"


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=crash", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="crashes of each system and size (default: %(default)s)")
    options = parser.parse_args(arguments)
    ports = count(8001)
    stores = [Store(system, size, next(ports)) for _, size, system in product(range(options.rounds), SIZES_MB, SYSTEMS)]
    seconds: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        server, visitor = network.hosts
        engine = stack.enter_context(private_dockerd(namespace=server.namespace, hostname="node1", firewall=True))
        node = stack.enter_context(cluster_of(2, engines=[engine], network=network, started=False))[0]
        node.start_soon()
        node.wait_started()
        node.init()
        engine.import_image(IMAGE, busybox_archive())
        deploy(node, engine, stores)
        for store in stores:
            write_database(engine, store)
        os.sync()
        time.sleep(STEADY_SECONDS)
        for store in stores:
            pid = engine.inspect(container_of(engine, store))["State"]["Pid"]
            seconds[store.system, store.size].append(visitor.call(partial(time_crash, server.address, store.port, pid)))
            time.sleep(REST_SECONDS)
            engine.docker("exec", container_of(engine, store), "test", "-s", DATABASE)
    for size in SIZES_MB:
        ours, base = seconds["stackd", size], seconds["compose", size]
        ratio(f"crash_to_answer_{size}_over_compose", median(ours), median(base), least=min(ours), most=max(ours))
    return 0


def deploy(node: ClusterNode, engine: PrivateDockerd, stores: Sequence[Store]) -> None:
    """Start each system's stores from a Compose file."""
    files = {}
    for system in SYSTEMS:
        services = {store.name: definition_of(store) for store in stores if store.system == system}
        files[system] = node.home / system / "compose.yaml"
        files[system].parent.mkdir()
        files[system].write_text(json.dumps({"x-stackd": {"dialect": "compose"}, "services": services}))
    applied = node.cli("apply", "--yes", "-f", files["stackd"], seconds=5 * TIMEOUT_SECONDS)
    if applied.code:
        raise RuntimeError(f"stackd apply has failed: {applied}")
    compose = ["docker-compose", "--host", engine.url, "--file", str(files["compose"]), "--progress", "quiet"]
    subprocess.run([*compose, "up", "--detach"], check=True)


def definition_of(store: Store) -> dict[str, object]:
    return {
        "image": IMAGE,
        "command": ["sh", "-c", PROGRAM],
        "restart": "always",
        "ports": [f"{store.port}:8000"],
        "stop_signal": "SIGKILL",
    }


def container_of(engine: PrivateDockerd, store: Store) -> str:
    return engine.docker("ps", "--quiet", "--filter", f"name={store.name}").strip()


def write_database(engine: PrivateDockerd, store: Store) -> None:
    content = f'printf "SQLite format 3\\000"; busybox head -c {SIZES_MB[store.size] * 10**6} /dev/zero'
    script = f"mkdir -p {os.path.dirname(DATABASE)} && ({content}) >{DATABASE}"
    engine.docker("exec", container_of(engine, store), "sh", "-c", script)


def time_crash(address: str, port: int, pid: int) -> float:
    """Kill a program, and return the seconds until another run of it answers."""
    before = wait_for_run(address, port, other_than=b"")
    began = time.monotonic()
    os.kill(pid, signal.SIGKILL)
    wait_for_run(address, port, other_than=before)
    return time.monotonic() - began


def wait_for_run(address: str, port: int, *, other_than: bytes) -> bytes:
    """Return the ID of the run that answers, once that is a new one."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (run := ask_for_run(address, port)) in (b"", other_than):
        if time.monotonic() > deadline:
            raise TimeoutError(f"port {port} does not answer")
        time.sleep(POLL_SECONDS)
    return run


def ask_for_run(address: str, port: int) -> bytes:
    """Return the ID of the run that answers, or b"" if none does."""
    with closing(http.client.HTTPConnection(address, port, timeout=CONNECT_SECONDS)) as connection:
        try:
            connection.connect()
            connection.sock.settimeout(1)
            connection.request("GET", "/run")
            response = connection.getresponse()
            return response.read() if response.status == 200 else b""
        except OSError, http.client.HTTPException:
            return b""
