"""Everyday releases on stackd, Swarm, Nomad and Compose. Needs root, dockerd, a static busybox, nomad and docker-compose.

The program is ready after 1 s and is checked every 10 s. Replicas are replaced one at a time and start-first, which Nomad
lacks, with a monitor period and a restart delay of 5 s. A release lasts until its command returns. Each system has its own host
and engine, and they run at the same time, because they mostly wait. Figures are medians.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.peers.nomad import nomad_on
from benchmarks.support.figures import figure, ratio
from stackd.base.time import SECOND
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.namespaces import Host, Network, network_of_hosts
from tests.support.images.rootfs import busybox_archive

IMAGE = "localhost/web:1"
PAGES = "mkdir /www; echo hello > /www/index.html; cat /proc/sys/kernel/random/uuid > /www/id"
PROGRAM = ["sh", "-c", f"{PAGES}; sleep 1; exec httpd -f -p 8000 -h /www"]
CHECK = "wget -qO- http://127.0.0.1:8000/"
PORT = 8080
SIZES = (3, 10)

CLIENT = """
until [ $(sort -u /ids | wc -l) -ge $0 ]; do
  for address in $(nslookup -type=a tasks.web. | awk '/^Address: [0-9.]+$/ {print $2}'); do
    timeout 1 wget -qO- http://$address:8000/id >> /ids 2> /dev/null &
  done
  sleep 0.1
done
"""
"""Asks every replica that the service's name leads to, until `$0` different ones have answered."""

TARGETS = {
    ("release_3", "swarm"): 0.75,
    ("release_3", "nomad"): 0.75,
    ("release_10", "swarm"): 0.4,
    ("release_10", "nomad"): 0.4,
    ("downtime_1", "compose"): 2.0,
    ("crash_to_serving", "swarm"): 0.5,
}

Figures = dict[str, float]


def measure_stackd(rounds: int) -> Figures:
    with _host() as (network, host, engine, home), cluster_of(1, engines=[engine], network=network) as cluster:
        cluster.form(1)

        def apply(**keys: Any) -> None:
            result = cluster[0].cli("apply", "-f", _stack_file(home, **keys), "--yes", seconds=300)
            assert result.code == 0, result.out + result.err

        figures = {"requests": 0.0, "requests_failed": 0.0}
        for size in SIZES:
            release = partial(apply, deploy={"replicas": size, "update_config": {"order": "start-first"}})
            release()
            with _requests(host) as requests:
                figures[f"release_{size}"] = _median(rounds, partial(_seconds, release))
            figures["requests"] += requests.answered + len(requests.failed)
            figures["requests_failed"] += len(requests.failed)
        apply(deploy={"replicas": SIZES[0]})
        figures["crash_to_serving"] = _median(rounds, partial(_crash_to_serving, engine))
        return figures | _downtime(rounds, host, partial(apply, volumes=["data:/data"], deploy={"replicas": 1}))


def measure_swarm(rounds: int) -> Figures:
    with _host() as (_, host, engine, _):
        engine.docker("swarm", "init", "--advertise-addr", host.address)

        def service(verb: str, *arguments: str) -> None:
            command = ["docker", "-H", engine.url, "service", verb, "--quiet", "--no-resolve-image", *arguments]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

        def update(option: str) -> float:
            # Swarm marks an update as completed just as its command returns, which would put the next one "out of sequence".
            wait_until(lambda: '"updating"' not in engine.docker("service", "inspect", "web"), 60, "the update did not end")
            return _seconds(partial(service, "update", option, "web"))

        check = ("--health-cmd", CHECK, "--health-interval=10s", "--health-start-period=1m")
        create = partial(service, "create", "--name=web", "--init", f"--replicas={SIZES[0]}", *check)
        create("--update-order=start-first", IMAGE)
        figures = {}
        for size in SIZES:
            update(f"--replicas={size}")
            figures[f"release_{size}"] = _median(rounds, lambda: update(f"--env-add=RELEASE={time.time()}"))
        engine.docker("service", "rm", "web")
        engine.docker("network", "create", "--driver=overlay", "shop")
        create("--network=shop", "--endpoint-mode=dnsrr", IMAGE)  # a virtual IP would need IPVS
        figures["crash_to_serving"] = _median(rounds, partial(_crash_to_serving, engine))
        engine.docker("swarm", "leave", "--force")
        return figures


def measure_nomad(rounds: int) -> Figures:
    with _host() as (_, host, engine, home), nomad_on(host, engine, home) as run:
        check = {"Type": "http", "Path": "/", "Interval": 10 * SECOND, "Timeout": 2 * SECOND}
        task = {"Name": "web", "Driver": "docker", "Config": {"image": IMAGE, "ports": ["http"], "init": True}}
        group = {
            "Name": "web",
            "Update": {"MinHealthyTime": 5 * SECOND},
            "Networks": [{"DynamicPorts": [{"Label": "http", "To": 8000}]}],
            "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "http", "Checks": [check]}],
        }

        def release(size: int) -> None:
            changed = task | {"Env": {"RELEASE": str(time.time())}, "Resources": {"MemoryMB": 32}}
            run(group | {"Count": size, "Tasks": [changed]})

        figures = {}
        for size in SIZES:
            release(size)
            figures[f"release_{size}"] = _median(rounds, partial(_seconds, partial(release, size)))
        return figures


def measure_compose(rounds: int) -> Figures:
    with _host() as (_, host, engine, home):

        def release() -> None:
            command = ["docker-compose", "-f", str(_stack_file(home, volumes=["data:/data"])), "up", "--wait"]
            subprocess.run(command, env=os.environ | {"DOCKER_HOST": engine.url}, check=True, capture_output=True)

        return _downtime(rounds, host, release)


@contextlib.contextmanager
def _host() -> Iterator[tuple[Network, Host, PrivateDockerd, Path]]:
    with tempfile.TemporaryDirectory() as home, network_of_hosts(1) as network:
        (host,) = network.hosts
        with private_dockerd(namespace=host.namespace, firewall=True) as engine:
            engine.import_image(IMAGE, busybox_archive(), f"CMD {json.dumps(PROGRAM)}")
            yield network, host, engine, Path(home)


def _stack_file(home: Path, **keys: Any) -> Path:
    """Write the next release for stackd or Compose, with further `keys` of the service."""
    check = {"test": CHECK, "interval": "10s", "start_period": "1m"}
    web = {"image": IMAGE, "init": True, "ports": [f"{PORT}:8000"], "environment": [f"RELEASE={time.time()}"], **keys}
    file = home / "shop.yaml"
    file.write_text(json.dumps({"name": "shop", "services": {"web": web | {"healthcheck": check}}, "volumes": {"data": {}}}))
    return file


@contextlib.contextmanager
def _requests(host: Host) -> Iterator[Requests]:
    with contextlib.ExitStack() as stack:
        yield host.call(lambda: stack.enter_context(Requests(PORT, host=host.address)))


def _downtime(rounds: int, host: Host, release: Callable[[], None]) -> Figures:
    """Measure the longest time for which a client gets no response during a release."""

    def gap() -> float:
        with _requests(host) as requests:
            release()
        assert requests.answered
        return requests.gap_seconds

    release()
    return {"downtime_1": _median(rounds, gap)}


def _crash_to_serving(engine: PrivateDockerd) -> float:
    """Kill the oldest replica, and return the time until a client in another one gets a response from its replacement."""
    wait_until(lambda: len(engine.docker("ps", "--quiet").split()) == SIZES[0], 60, "earlier tasks are still running")
    client, *_, oldest = engine.docker("ps", "--quiet").split()
    engine.docker("exec", client, "sh", "-c", f": > /ids; {CLIENT}", str(SIZES[0]))
    began = time.monotonic()
    engine.docker("kill", oldest)
    engine.docker("exec", client, "sh", "-c", CLIENT, str(SIZES[0] + 1))
    return time.monotonic() - began


def _seconds(action: Callable[[], None]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def _median(rounds: int, measure: Callable[[], float]) -> float:
    return statistics.median(measure() for _ in range(rounds))


def main(arguments: Sequence[str] = ()) -> int:
    systems = {"stackd": measure_stackd, "swarm": measure_swarm, "nomad": measure_nomad, "compose": measure_compose}
    parser = argparse.ArgumentParser(prog="everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--systems", nargs="+", choices=systems, default=list(systems))
    options = parser.parse_args(arguments)
    with ThreadPoolExecutor(len(systems)) as pool:
        found = dict(zip(options.systems, pool.map(lambda name: systems[name](options.rounds), options.systems), strict=True))
    for system, figures in found.items():
        for name, value in figures.items():
            figure(name, value, "count" if name.startswith("requests") else "s", system=system)
    for (name, peer), target in TARGETS.items():
        if {"stackd", peer} <= found.keys():
            ratio(f"{name}_over_{peer}", found["stackd"][name], found[peer][name], target=target)
    figure("load_average", os.getloadavg()[1], "processes")
    return 0
