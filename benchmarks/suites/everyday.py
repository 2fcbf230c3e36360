"""Everyday releases on stackd with each executor, and on Kubernetes, Compose, Swarm, Nomad and a bare Docker client.

docs/reference/benchmarks.md has the method and the programs to install. Each measurement is printed as a `sample` when it is
taken, and the medians and ratios follow at the end. If a system fails, the others still run, and the exit code is 1.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.peers.bare_docker import BareDocker
from benchmarks.peers.kubernetes import DAEMONS, kubernetes_on
from benchmarks.peers.nomad import nomad_on
from benchmarks.suites.against import PROJECT, compile_sources, export
from benchmarks.support.example_application import ExampleApplication
from benchmarks.support.figures import figure, ratio
from benchmarks.support.samples import Samples
from benchmarks.support.turns import Turns
from benchmarks.support.visitors import SITE, Site
from stackd.base.time import SECOND
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.namespaces import PATH, Host, Network, network_of_hosts
from tests.support.images.archives import busybox_image, docker_archive

IMAGE = "localhost/web:1"
PAGES = "mkdir /www; cd /www; echo Version $RELEASE | tee app-$RELEASE.js > index.html; cat /proc/sys/kernel/random/uuid > id"
PROGRAM = ["/bin/sh", "-c", f"trap exit TERM; {PAGES}; sleep 1; httpd -f -p 8000 -h /www & wait"]
BROKEN_PROGRAM = ["/bin/sh", "-c", "exit 1"]
CHECK = "wget -qO- http://127.0.0.1:8000/"
PORT = 8080
FEW, MANY = 3, 10
PROOF_SECONDS = 5
"""stackd's and Swarm's default monitor period."""
FAST_BATCH = 5
"""As many of ten replicas as Kubernetes starts at once by default."""
TIMEOUT_SECONDS = 300
FAILED_EXIT_CODE = 5
DATA = {"volumes": ["data:/data"]}

PARTS = (
    "create",
    "release-10",
    "fast-release",
    "release-3",
    "crash",
    "usual",
    "pages",
    "usual-data",
    "rollback",
    "application",
)
REPLICA_PARTS = {"create", "release-10", "fast-release", "release-3", "crash"}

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
    ("create_10", "kubernetes"): 0.93,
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
    ("rollback_answers", "compose"): 1.0,
    ("application_all_tiers", "compose"): 1.5,
    ("application_only_new", "compose"): 1.1,
}
USUAL_EXTRA_SECONDS = 0.5
"""The target for how much later than with Compose the usual service's new version answers."""

_versions = map(str, itertools.count(1))


class Shop:
    """The stack file of the releases, for stackd or Compose. `keys` are those that its service has in every release."""

    def __init__(self, home: Path, keys: dict[str, Any]) -> None:
        self.file = home / "shop.yaml"
        self._keys = keys

    def write(self, keys: dict[str, Any], version: str = "") -> str:
        """Write a release with further `keys` of the service, and return its version."""
        version = version or next(_versions)
        web = {"image": IMAGE, "environment": [f"RELEASE={version}"], **self._keys, **keys}
        stack = {"name": "shop", "services": {"web": web}, "volumes": {"data": {}}}
        self.file.write_text(json.dumps(stack))
        return version


def measure_stackd(samples: Samples, network: Network, home: Path, *, on_docker: bool, tree: Path | None = None) -> None:
    """Measure this checkout, or the version of stackd in `tree`."""
    with (
        _engine(network.hosts[0]) if on_docker else contextlib.nullcontext() as engine,
        cluster_of(1, engines=[engine], network=network, home=home, started=False) as cluster,
    ):
        node = cluster[0]
        if tree is not None:
            node.program = ("env", f"PYTHONPATH={tree}", *node.program)
        cluster.start()
        cluster.form(1)
        if engine is None:
            node.load_image(_image())
        if not REPLICA_PARTS.isdisjoint(samples.parts):
            _measure_replicas(samples, node, Shop(home, {"ports": [f"{PORT}:8000"]}))
        _stackd(node, "node", "update", "--entry", "on", "self")
        site = Site(node.host_of, 80)
        extension = {"route": {"host": SITE, "port": 8000, "tls": "off"}, "ready": "/"}
        shop = Shop(home, {"x-stackd": extension})
        apply = partial(_stackd, node, "apply", "-f", shop.file, "--yes")
        _measure_usual(samples, site, shop, apply)
        if "rollback" in samples.parts:
            roll_back = partial(_stackd, node, "rollback", "shop", "--yes")
            _measure_rollback(samples, site, shop, apply, partial(apply, code=FAILED_EXIT_CODE), roll_back)
        if "application" in samples.parts:
            _remove_stack(node)
            application = ExampleApplication(home, node.load_image)
            application.measure(samples, site, partial(_stackd, node, "apply", "-f", application.folder, "--yes"))


def _measure_replicas(samples: Samples, node: ClusterNode, shop: Shop) -> None:
    def write(replicas: int, **update: Any) -> str:
        check = {"test": CHECK, "interval": "10s", "start_period": "1m"}
        settings = {"replicas": replicas, "update_config": {"order": "start-first", **update}}
        return shop.write({"healthcheck": check, "deploy": settings})

    def release(name: str, version: str) -> None:
        with samples.timing_release(name, Site(node.host_of, PORT), version):
            apply()

    apply = partial(_stackd, node, "apply", "-f", shop.file, "--yes")
    write(FEW, monitor="1ns")
    apply()
    _remove_stack(node)
    for _ in _rounds_with_many(samples):
        write(MANY)
        with samples.timing("create_10"):
            apply()
        if "release-10" in samples.parts:
            release("release_10", write(MANY))
            samples.add_memory([node.pid])
        if "fast-release" in samples.parts:
            release("fast_release_10", write(MANY, parallelism=FAST_BATCH, monitor="1ns"))
        _remove_stack(node)
    if "release-3" in samples.parts or "crash" in samples.parts:
        write(FEW, parallelism=FAST_BATCH, monitor="1ns")
        apply()
    if "release-3" in samples.parts:
        for _ in samples.rounds("release-3"):
            release("release_3", write(FEW))
    if "crash" in samples.parts and node.engine is not None:
        _measure_crashes(samples, node.engine)
    _remove_stack(node)


def _rounds_with_many(samples: Samples) -> Iterable[int]:
    """Return the rounds that create ten replicas, release them, and remove them, so that they cost the next system nothing."""
    if {"create", "release-10", "fast-release"}.isdisjoint(samples.parts):
        return ()
    return samples.rounds(samples.parts[0])


def measure_kubernetes(samples: Samples, network: Network, home: Path) -> None:
    with kubernetes_on(network.hosts[0], home, _image()) as cluster:
        # The cheapest probe at the shortest period, because stackd also checks a starting task more often.
        probe = {"httpGet": {"port": 8000}, "periodSeconds": 1}
        container = {"name": "web", "image": IMAGE, "imagePullPolicy": "Never", "readinessProbe": probe}

        def deploy(replicas: int, batch: int = 1, proof_seconds: int = PROOF_SECONDS) -> None:
            changed = container | {"env": [{"name": "RELEASE", "value": str(time.time())}]}
            cluster.deploy(changed, replicas=replicas, batch=batch, proof_seconds=proof_seconds)

        deploy(FEW, proof_seconds=0)
        cluster.remove()
        for _ in _rounds_with_many(samples):
            with samples.timing("create_10"):
                deploy(MANY)
            if "release-10" in samples.parts:
                with samples.timing("release_10"):
                    deploy(MANY)
                cluster.settle()
                samples.add_memory(cluster.daemons())
            if "fast-release" in samples.parts:
                with samples.timing("fast_release_10"):
                    deploy(MANY, FAST_BATCH, proof_seconds=0)
            cluster.remove()
        if "release-3" in samples.parts:
            deploy(FEW, FAST_BATCH, proof_seconds=0)
            for _ in samples.rounds("release-3"):
                with samples.timing("release_3"):
                    deploy(FEW)
                cluster.settle()


def measure_compose(samples: Samples, network: Network, home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine:

        def compose(file: Path, *arguments: str) -> None:
            command = ["docker-compose", "--progress=quiet", "-f", str(file), *arguments]
            subprocess.run(command, env=os.environ | {"DOCKER_HOST": engine.url}, check=True, timeout=TIMEOUT_SECONDS)

        site = Site(host, PORT)
        shop = Shop(home, {"ports": [f"{PORT}:8000"]})
        up = partial(compose, shop.file, "up", "--wait")
        _measure_usual(samples, site, shop, up)
        if "rollback" in samples.parts:
            _measure_rollback(samples, site, shop, up, partial(compose, shop.file, "up", "--detach"), up)
        if "application" in samples.parts:
            application = ExampleApplication(home, lambda image: engine.docker("load", data=image))
            # nginx looks web up only at its start, and Compose may give the new container another address.
            restarted = "depends_on: {web: {condition: service_started, restart: true}}"
            application.edit("depends_on: [web]", f'{restarted}\n    ports: ["{PORT + 1}:80"]')
            up = partial(compose, application.folder / "compose.yaml", "up", "--detach")
            application.measure(samples, Site(host, PORT + 1), up)


def measure_bare_docker(samples: Samples, network: Network, _home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine:
        client = BareDocker(engine.url, IMAGE, CHECK)
        client.create(FEW, proof_seconds=0)
        engine.remove_containers()
        for _ in _rounds_with_many(samples):
            with samples.timing("create_10"):
                client.create(MANY, PROOF_SECONDS)
            if "fast-release" in samples.parts:
                with samples.timing("fast_release_10"):
                    client.release(FAST_BATCH)
            engine.remove_containers()
        if "rollback" in samples.parts:
            for _ in samples.rounds("rollback"):
                engine.remove_containers()
                version = next(_versions)
                with samples.timing_first_response("rollback", Site(host, PORT), version):
                    client.run_with_data(version, {8000: PORT})


def measure_swarm(samples: Samples, network: Network, _home: Path) -> None:
    (host,) = network.hosts
    with _engine(host) as engine:
        engine.docker("swarm", "init", "--advertise-addr", host.address)

        def service(verb: str, *arguments: str) -> None:
            command = ["docker", "-H", engine.url, "service", verb, "--quiet", "--no-resolve-image", *arguments]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS)

        check = ("--health-cmd", CHECK, "--health-interval=10s", "--health-start-period=1m")
        create = partial(service, "create", "--name=web", *check)
        for size in _release_sizes(samples):
            create(f"--replicas={size}", "--update-order=start-first", IMAGE)
            for _ in samples.rounds(f"release-{size}"):
                # Swarm completes an update just as its command returns, which would put the next one "out of sequence".
                wait_until(lambda: '"updating"' not in engine.docker("service", "inspect", "web"), 60, "the update did not end")
                with samples.timing(f"release_{size}"):
                    service("update", f"--env-add=RELEASE={time.time()}", "web")
            engine.docker("service", "rm", "web")
        if "crash" in samples.parts:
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
        for size in sorted(_release_sizes(samples)):
            deploy(size, release)
            for _ in samples.rounds(f"release-{size}"):
                release = str(time.time())
                with samples.timing(f"release_{size}"):
                    deploy(size, release)


def _release_sizes(samples: Samples) -> list[int]:
    return [size for size in (MANY, FEW) if f"release-{size}" in samples.parts]


def _measure_usual(samples: Samples, site: Site, shop: Shop, deploy: Callable[[], None]) -> None:
    """Release one replica without a health check or update settings: under requests, under page views, and with a volume."""
    for part, keys in (("usual", {}), ("pages", {}), ("usual-data", DATA)):
        if part not in samples.parts:
            continue
        shop.write(keys)
        deploy()
        visited = site._replace(has_script=part == "pages")
        for _ in samples.rounds(part):
            with samples.timing_release(part.replace("-", "_"), visited, shop.write(keys)):
                deploy()


def _measure_rollback(
    samples: Samples,
    site: Site,
    shop: Shop,
    deploy: Callable[[], None],
    deploy_broken: Callable[[], None],
    roll_back: Callable[[], None],
) -> None:
    """Take the usual service down with a release that crashes, and roll it back. With its data, neither system does that."""
    working = shop.write(DATA)
    deploy()
    for _ in samples.rounds("rollback"):
        site.wait_until_served()
        shop.write(DATA | {"command": BROKEN_PROGRAM})
        deploy_broken()
        time.sleep(1)  # the broken program has exited
        shop.write(DATA, working)
        with samples.timing_first_response("rollback", site, working):
            roll_back()


def _measure_crashes(samples: Samples, engine: PrivateDockerd) -> None:
    """Kill the oldest replica, and take the time until a client in another one gets a response from its replacement."""
    for _ in samples.rounds("crash"):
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


def _stackd(node: ClusterNode, *arguments: str | Path, code: int = 0) -> None:
    result = node.cli(*arguments, seconds=TIMEOUT_SECONDS)
    if result.code != code:
        raise RuntimeError(f"stackd exited with {result.code}: {result.out}{result.err}")


def _remove_stack(node: ClusterNode) -> None:
    if node.services():
        _stackd(node, "stack", "rm", "shop")
    node.eventually(lambda: not node.history("") and not node.containers(), "the stack's tasks are gone")


Measure = Callable[[Samples, Network, Path], None]

SYSTEMS: dict[str, tuple[Measure, tuple[str, ...]]] = {
    "stackd-builtin": (partial(measure_stackd, on_docker=False), ("haproxy",)),
    "stackd-docker": (partial(measure_stackd, on_docker=True), ("haproxy", "dockerd")),
    "kubernetes": (measure_kubernetes, (*DAEMONS, "kubectl", "containerd", "openssl", "/usr/lib/cni/bridge")),
    "compose": (measure_compose, ("docker-compose", "dockerd")),
    "bare-docker": (measure_bare_docker, ("dockerd",)),
    "swarm": (measure_swarm, ("dockerd",)),
    "nomad": (measure_nomad, ("nomad", "dockerd")),
}
"""How to measure each system, and the programs that it needs."""
TIMER_BOUND = ("swarm", "nomad")
"""Systems that spend nearly all their time waiting for timers. They run at the same time; the others take turns."""


def _run(samples: Samples, measure: Measure) -> bool:
    """Measure one system on a new host, and return whether that worked."""
    try:
        with samples.turns.joined(), tempfile.TemporaryDirectory() as home, network_of_hosts(1) as network:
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
    for system, ours in found.items():
        if system.startswith("stackd") and "compose" in found:
            _print_extra_wait(ours, found["compose"])
        if system == "stackd-docker" and "bare-docker" in found:
            _print_ratios(ours, found["bare-docker"], "bare_docker")
        if _base_of(system) in found:
            _print_ratios(ours, found[_base_of(system)], "base")


def _print_extra_wait(ours: Samples, compose: Samples) -> None:
    if "usual_answers" in ours.values and "usual_answers" in compose.values:
        extra = ours.result("usual_answers") - compose.result("usual_answers")
        figure("usual_answers_after_compose", extra, "s", system=ours.system, target=USUAL_EXTRA_SECONDS)


def _print_ratios(ours: Samples, base: Samples, label: str) -> None:
    for name in ours.values:
        if name in base.values and ours.is_cost(name):
            ratio(f"{name}_over_{label}", ours.result(name), base.result(name), system=ours.system)


def _base_of(system: str) -> str:
    return f"base-{system}"


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="measurements for each median (default: %(default)s)")
    parser.add_argument("--timer-rounds", type=int, default=1, help="the same for Swarm and Nomad (default: %(default)s)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--base", metavar="COMMIT", help="also measure this commit's stackd (2.0 or later)")
    options = parser.parse_args(arguments)
    if missing := {program for name in options.systems for program in SYSTEMS[name][1] if not shutil.which(program, path=PATH)}:
        parser.error(f"not installed: {', '.join(sorted(missing))}")
    return options


def main(arguments: Sequence[str] = ()) -> int:
    options = _parse(arguments)
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        compile_sources(PROJECT)
        if options.base:
            export(options.base, Path(directory))
        measures: dict[str, Measure] = {}
        for name in options.systems:
            measures[name] = SYSTEMS[name][0]
            if options.base and name.startswith("stackd"):
                measures[_base_of(name)] = partial(measure_stackd, on_docker=name == "stackd-docker", tree=Path(directory))
        return _run_all(measures, options)


def _run_all(measures: dict[str, Measure], options: argparse.Namespace) -> int:
    parts = [part for part in PARTS if part in options.parts]
    found = {name: Samples(name, options.timer_rounds if name in TIMER_BOUND else options.rounds, parts) for name in measures}
    alternating = [name for name in measures if name not in TIMER_BOUND]
    turns = Turns()
    for name in alternating:
        found[name].turns = turns

    def run(name: str) -> bool:
        return _run(found[name], measures[name])

    try:
        with ThreadPoolExecutor(len(measures)) as pool:
            worked = list(pool.map(run, alternating))
            worked += pool.map(run, [name for name in measures if name in TIMER_BOUND])
    finally:
        _print_figures(found)
    return int(not all(worked))
