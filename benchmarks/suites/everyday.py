"""Everyday releases on stackd with each executor, and on Kubernetes, Compose, Swarm and Nomad.

docs/reference/benchmarks.md has the method and the programs to install. Each measurement is printed as a `sample` when it is
taken, and the medians and ratios follow at the end. If a system fails, the others still run, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.peers.kubernetes import DAEMONS, kubernetes_on
from benchmarks.peers.nomad import nomad_on
from benchmarks.scale.idle_memory import memory_megabytes
from benchmarks.support.figures import figure, ratio
from benchmarks.support.visitors import PAGE, SITE, longest_wait, visitors
from stackd.base.time import SECOND
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.namespaces import PATH, Host, Network, network_of_hosts
from tests.support.images.archives import busybox_image, docker_archive

IMAGE = "localhost/web:1"
PAGES = f"mkdir /www; echo {PAGE} > /www/index.html; cat /proc/sys/kernel/random/uuid > /www/id"
PROGRAM = ["/bin/sh", "-c", f"trap exit TERM; {PAGES}; sleep 1; httpd -f -p 8000 -h /www & wait"]
CHECK = "wget -qO- http://127.0.0.1:8000/"
PORT = 8080
FEW, MANY = 3, 10
PROOF_SECONDS = 5
"""stackd's and Swarm's default monitor period."""
FAST_BATCH = 5
"""As many of ten replicas as Kubernetes starts at once by default."""
TIMEOUT_SECONDS = 300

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
    ("create_10", "kubernetes"): 1.0,
    ("release_3", "kubernetes"): 0.9,
    ("release_10", "kubernetes"): 0.45,
    ("fast_release_10", "kubernetes"): 0.6,
    ("memory", "kubernetes"): 0.15,
    ("release_3", "swarm"): 0.75,
    ("release_3", "nomad"): 0.75,
    ("release_10", "swarm"): 0.4,
    ("release_10", "nomad"): 0.4,
    ("crash_to_serving", "swarm"): 0.5,
    ("usual_data_wait", "compose"): 2.0,
}


class Samples:
    """The measurements of one system."""

    def __init__(self, system: str, rounds: int) -> None:
        self.system = system
        self.rounds = range(rounds)
        self.values: dict[str, list[float]] = {}
        self._units: dict[str, str] = {}

    def add(self, name: str, value: float, unit: str) -> None:
        self.values.setdefault(name, []).append(value)
        self._units[name] = unit
        figure("sample", value, unit, of=name, system=self.system, load_average=os.getloadavg()[0])

    @contextlib.contextmanager
    def timing(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.add(name, time.monotonic() - began, "s")

    @contextlib.contextmanager
    def timing_with_visitors(self, name: str, host: Host, port: int) -> Iterator[None]:
        with visitors(host, port) as visits, self.timing(name):
            yield
        self.add(f"{name}_requests", len(visits), "requests")
        self.add(f"{name}_failed", sum(not visit.is_served for visit in visits), "requests")
        self.add(f"{name}_wait", longest_wait(visits), "s")

    def add_memory(self, pids: Sequence[int]) -> None:
        """Record the resident size. The proportional size favours stackd, which shares libraries with this benchmark."""
        for name, kind in (("memory", "Rss"), ("memory_pss", "Pss")):
            self.add(name, sum(memory_megabytes(pid)[kind] for pid in pids), "MiB")

    def result(self, name: str) -> float:
        """Return the median, or the sum for requests: a median would hide the failures of one round."""
        return sum(self.values[name]) if self._units[name] == "requests" else statistics.median(self.values[name])

    def print_results(self) -> None:
        for name, values in self.values.items():
            figure(name, self.result(name), self._units[name], system=self.system, rounds=len(values))


def measure_stackd(samples: Samples, network: Network, home: Path, *, on_docker: bool) -> None:
    with (
        _engine(network.hosts[0]) if on_docker else contextlib.nullcontext() as engine,
        cluster_of(1, engines=[engine], network=network, home=home) as cluster,
    ):
        cluster.form(1)
        node = cluster[0]
        if engine is None:
            node.load_image(_image())
        _measure_replicas(samples, node)
        if engine is not None:
            _measure_crashes(samples, engine)
        _remove_stack(node)
        _stackd(node, "node", "update", "--entry", "on", "self")
        route = {"x-stackd": {"route": {"host": SITE, "port": 8000, "tls": "off"}}}
        _measure_usual(samples, node.host_of, 80, lambda keys: _apply(node, keys | route))


def _measure_replicas(samples: Samples, node: ClusterNode) -> None:
    def deploy(replicas: int, **update: Any) -> None:
        check = {"test": CHECK, "interval": "10s", "start_period": "1m"}
        settings = {"replicas": replicas, "update_config": {"order": "start-first", **update}}
        _apply(node, {"ports": [f"{PORT}:8000"], "healthcheck": check, "deploy": settings})

    timing = partial(samples.timing_with_visitors, host=node.host_of, port=PORT)
    deploy(FEW, monitor="1ns")
    for _ in samples.rounds:
        _remove_stack(node)
        with samples.timing("create_10"):
            deploy(MANY)
        with timing("release_10"):
            deploy(MANY)
        samples.add_memory([node.pid])
        with timing("fast_release_10"):
            deploy(MANY, parallelism=FAST_BATCH, monitor="1ns")
    deploy(FEW, parallelism=FAST_BATCH, monitor="1ns")
    for _ in samples.rounds:
        with timing("release_3"):
            deploy(FEW)


def measure_kubernetes(samples: Samples, network: Network, home: Path) -> None:
    with kubernetes_on(network.hosts[0], home, _image()) as cluster:
        # The cheapest probe at the shortest period, because stackd also checks a starting task more often.
        probe = {"httpGet": {"port": 8000}, "periodSeconds": 1}
        container = {"name": "web", "image": IMAGE, "imagePullPolicy": "Never", "readinessProbe": probe}

        def deploy(replicas: int, batch: int = 1, proof_seconds: int = PROOF_SECONDS) -> None:
            changed = container | {"env": [{"name": "RELEASE", "value": str(time.time())}]}
            cluster.deploy(changed, replicas=replicas, batch=batch, proof_seconds=proof_seconds)

        deploy(FEW, proof_seconds=0)
        for _ in samples.rounds:
            cluster.remove()
            with samples.timing("create_10"):
                deploy(MANY)
            with samples.timing("release_10"):
                deploy(MANY)
            cluster.settle()
            samples.add_memory(cluster.daemons())
            with samples.timing("fast_release_10"):
                deploy(MANY, FAST_BATCH, proof_seconds=0)
        deploy(FEW, FAST_BATCH, proof_seconds=0)
        for _ in samples.rounds:
            cluster.settle()
            with samples.timing("release_3"):
                deploy(FEW)


def measure_compose(samples: Samples, network: Network, home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine:

        def release(keys: dict[str, Any]) -> None:
            file = _stack_file(home, keys | {"ports": [f"{PORT}:8000"]})
            command = ["docker-compose", "--progress=quiet", "-f", str(file), "up", "--wait"]
            subprocess.run(command, env=os.environ | {"DOCKER_HOST": engine.url}, check=True, timeout=TIMEOUT_SECONDS)

        _measure_usual(samples, host, PORT, release)


def measure_swarm(samples: Samples, network: Network, _home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine:
        engine.docker("swarm", "init", "--advertise-addr", host.address)

        def service(verb: str, *arguments: str) -> None:
            command = ["docker", "-H", engine.url, "service", verb, "--quiet", "--no-resolve-image", *arguments]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS)

        check = ("--health-cmd", CHECK, "--health-interval=10s", "--health-start-period=1m")
        create = partial(service, "create", "--name=web", *check)
        for size in (MANY, FEW):
            create(f"--replicas={size}", "--update-order=start-first", IMAGE)
            for _ in samples.rounds:
                # Swarm completes an update just as its command returns, which would put the next one "out of sequence".
                wait_until(lambda: '"updating"' not in engine.docker("service", "inspect", "web"), 60, "the update did not end")
                with samples.timing(f"release_{size}"):
                    service("update", f"--env-add=RELEASE={time.time()}", "web")
            engine.docker("service", "rm", "web")
        engine.docker("network", "create", "--driver=overlay", "shop")
        create(f"--replicas={FEW}", "--network=shop", "--endpoint-mode=dnsrr", IMAGE)  # a virtual IP would need IPVS
        _measure_crashes(samples, engine)
        engine.docker("swarm", "leave", "--force")


def measure_nomad(samples: Samples, network: Network, home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine, nomad_on(host, engine, home) as run:
        check = {"Type": "http", "Path": "/", "Interval": 10 * SECOND, "Timeout": 2 * SECOND}
        task = {"Name": "web", "Driver": "docker", "Config": {"image": IMAGE, "ports": ["http"]}}
        group = {
            "Name": "web",
            "Update": {"MinHealthyTime": PROOF_SECONDS * SECOND},
            "Networks": [{"DynamicPorts": [{"Label": "http", "To": 8000}]}],
            "Services": [{"Name": "web", "Provider": "nomad", "PortLabel": "http", "Checks": [check]}],
        }

        def deploy(size: int, release: str) -> None:
            run(group | {"Count": size, "Tasks": [task | {"Env": {"RELEASE": release}, "Resources": {"MemoryMB": 32}}]})

        release = "first"
        for size in (FEW, MANY):
            deploy(size, release)
            for _ in samples.rounds:
                release = str(time.time())
                with samples.timing(f"release_{size}"):
                    deploy(size, release)


def _measure_usual(samples: Samples, host: Host, port: int, release: Callable[[dict[str, Any]], None]) -> None:
    """Release one replica without a health check or update settings: first without data, then with a volume."""
    for name, volumes in (("usual", []), ("usual_data", ["data:/data"])):
        release({"volumes": volumes})
        for _ in samples.rounds:
            with samples.timing_with_visitors(name, host, port):
                release({"volumes": volumes})


def _measure_crashes(samples: Samples, engine: PrivateDockerd) -> None:
    """Kill the oldest replica, and take the time until a client in another one gets a response from its replacement."""
    for _ in samples.rounds:
        wait_until(lambda: len(engine.docker("ps", "--quiet").split()) == FEW, 60, "earlier tasks are still running")
        client, _middle, oldest = engine.docker("ps", "--quiet").split()
        engine.docker("exec", client, "sh", "-c", f": > /ids; {CLIENT}", str(FEW))
        with samples.timing("crash_to_serving"):
            engine.docker("kill", oldest)
            engine.docker("exec", client, "sh", "-c", CLIENT, str(FEW + 1))


def _image() -> bytes:
    return busybox_image(form=docker_archive, name=IMAGE, Cmd=PROGRAM, Env=["PATH=/bin"])


@contextlib.contextmanager
def _engine(host: Host) -> Iterator[PrivateDockerd]:
    with private_dockerd(namespace=host.namespace, firewall=True) as engine:
        engine.docker("load", data=_image())
        yield engine


def _stack_file(home: Path, keys: dict[str, Any]) -> Path:
    """Write the next release for stackd or Compose, with further `keys` of the service."""
    web = {"image": IMAGE, "environment": [f"RELEASE={time.time()}"], **keys}
    stack = {"name": "shop", "x-stackd": {"defaults": "1.2"}, "services": {"web": web}, "volumes": {"data": {}}}
    file = home / "shop.yaml"
    file.write_text(json.dumps(stack))
    return file


def _stackd(node: ClusterNode, *arguments: str | Path) -> None:
    result = node.cli(*arguments, seconds=TIMEOUT_SECONDS)
    if result.code:
        raise RuntimeError(result.out + result.err)


def _apply(node: ClusterNode, keys: dict[str, Any]) -> None:
    _stackd(node, "apply", "-f", _stack_file(node.home, keys), "--yes")


def _remove_stack(node: ClusterNode) -> None:
    _stackd(node, "stack", "rm", "shop")
    node.eventually(lambda: not node.history("") and not node.containers(), "the stack's tasks are gone")


SYSTEMS: dict[str, tuple[Callable[[Samples, Network, Path], None], tuple[str, ...]]] = {
    "stackd-builtin": (partial(measure_stackd, on_docker=False), ("haproxy",)),
    "stackd-docker": (partial(measure_stackd, on_docker=True), ("haproxy", "dockerd")),
    "kubernetes": (measure_kubernetes, (*DAEMONS, "kubectl", "containerd", "openssl", "/usr/lib/cni/bridge")),
    "compose": (measure_compose, ("docker-compose", "dockerd")),
    "swarm": (measure_swarm, ("dockerd",)),
    "nomad": (measure_nomad, ("nomad", "dockerd")),
}
"""How to measure each system, and the programs that it needs."""
TIMER_BOUND = ("swarm", "nomad")
"""Systems that spend nearly all their time waiting for timers. They run at the same time; each of the others runs alone."""


def _run(samples: Samples) -> bool:
    """Measure one system on a new host, and return whether that worked."""
    measure, _ = SYSTEMS[samples.system]
    try:
        with samples.timing("whole_run"), tempfile.TemporaryDirectory() as home, network_of_hosts(1) as network:
            measure(samples, network, Path(home))
    except Exception:
        traceback.print_exc()
        return False
    return True


def _print_figures(found: dict[str, Samples]) -> None:
    for samples in found.values():
        samples.print_results()
    for (name, peer), target in TARGETS.items():
        results = {system: samples.result(name) for system, samples in found.items() if name in samples.values}
        for system, value in results.items():
            if system.startswith("stackd") and peer in results:
                ratio(f"{name}_over_{peer}", value, results[peer], system=system, target=target)


def main(arguments: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(prog="everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default: %(default)s)")
    parser.add_argument("--timer-rounds", type=int, default=1, help="the same for Swarm and Nomad (default: %(default)s)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    options = parser.parse_args(arguments)
    if missing := {program for name in options.systems for program in SYSTEMS[name][1] if not shutil.which(program, path=PATH)}:
        parser.error(f"not installed: {', '.join(sorted(missing))}")
    found = {name: Samples(name, options.timer_rounds if name in TIMER_BOUND else options.rounds) for name in options.systems}
    try:
        worked = [_run(samples) for name, samples in found.items() if name not in TIMER_BOUND]
        with ThreadPoolExecutor() as pool:
            worked += pool.map(_run, [samples for name, samples in found.items() if name in TIMER_BOUND])
    finally:
        _print_figures(found)
    return int(not all(worked))
