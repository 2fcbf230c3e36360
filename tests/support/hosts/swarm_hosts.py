"""Hosts that are in a real swarm and, beside it, in a cluster of stackd: for moves from one to the other under load.

Swarm has its usual ports, stackd others. Published ports are those of hosts (`mode: host`): Swarm's own mesh needs IPVS.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.support.clients import steady_requests
from tests.support.hosts.cluster import Cluster
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.namespaces import Host, network_of_hosts
from tests.support.images.rootfs import busybox_archive

IMAGE = "busybox:1"
STACKD_PORT = 3377
WEB, DB = 8090, 8091
"""Their published ports."""

_SERVE = "echo hello > /index.html; trap 'exit 0' TERM; httpd -f -p 80 -h / & wait"


def moved_file() -> str:
    """The same stack as people might want it in stackd: `web` has fewer tasks than there are hosts, and answers on all."""
    body = json.loads(stack_file())
    replicas = {"replicas": 2, "placement": {"max_replicas_per_node": 1}}
    body["services"]["web"] |= {"ports": [f"{WEB}:80"], "deploy": replicas}
    return json.dumps(body)


def stack_file(*wanted: str) -> str:
    """`web` on every host, without data; `db` somewhere, which writes down each of its starts. `wanted` are all by default."""
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", _SERVE],
        "ports": [{"target": 80, "published": WEB, "mode": "host"}],
        "deploy": {"mode": "global"},
    }
    db = {
        "image": IMAGE,
        "command": ["sh", "-c", f"echo started >> /data/starts; {_SERVE}"],
        "ports": [{"target": 80, "published": DB, "mode": "host"}],
        "volumes": ["data:/data"],
    }
    services = {name: body for name, body in {"web": web, "db": db}.items() if name in wanted or not wanted}
    return json.dumps({"version": "3.9", "services": services, "volumes": {"data": None}})


class SwarmHosts:
    """The hosts; `cluster` is stackd's, whose first node is also the swarm's manager."""

    def __init__(self, cluster: Cluster, engines: Sequence[PrivateDockerd]) -> None:
        self.cluster = cluster
        self.engines = engines

    def deploy(self, name: str, file: Path) -> None:
        """Have Swarm run a stack; returns when it does."""
        manager = self.engines[0]
        manager.docker("stack", "deploy", "--detach", "--resolve-image=never", "-c", str(file), name)
        wait_until(lambda: self._runs(name), 120, f"Swarm runs {name}")

    def _runs(self, name: str) -> bool:
        found = self.engines[0].docker("stack", "services", name, "--format", "{{.Replicas}}").split()
        counts = [one.partition("/") for one in found if "/" in one]
        return bool(counts) and all(running == wanted != "0" for running, _, wanted in counts)

    def running(self, service: str) -> list[int]:
        """The hosts on which containers of Swarm run for a service."""
        chosen = ("ps", "--filter", f"label=com.docker.swarm.service.name={service}", "--format", '{{.Label "stackd.task"}}.')
        return [number for number, engine in enumerate(self.engines) if "." in engine.docker(*chosen).split()]

    def do(self, *command: str | Path) -> str:
        """Type a command of stackd on the first host."""
        done = self.cluster[0].cli(*command, seconds=120)
        assert done.code == 0, f"{done.err}\n{self.cluster.report()}"
        return done.out


@contextlib.contextmanager
def swarm_hosts(number: int) -> Iterator[SwarmHosts]:
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="stackd-cluster-", ignore_cleanup_errors=True)))
        network = stack.enter_context(network_of_hosts(number))
        engines = [stack.enter_context(_engine(host)) for host in network.hosts]
        archive = busybox_archive()
        with ThreadPoolExecutor(number) as pool:
            list(pool.map(lambda engine: engine.import_image(IMAGE, archive), engines))
        cluster = Cluster(home, network, engines)
        for node in cluster.nodes:
            node.port = STACKD_PORT
        stack.callback(cluster.close)
        _form_swarm(network.hosts, engines)
        cluster.start()
        cluster.form(managers=1)
        yield SwarmHosts(cluster, engines)


@contextlib.contextmanager
def _engine(host: Host) -> Iterator[PrivateDockerd]:
    """One that leaves its swarm at the end: that starts new containers for those which are removed."""
    with private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}", firewall=True) as engine:
        try:
            yield engine
        finally:
            with contextlib.suppress(RuntimeError, subprocess.TimeoutExpired, TimeoutError):
                engine.docker("swarm", "leave", "--force")
                wait_until(lambda: not engine.docker("ps", "--all", "--quiet"), 30, "the swarm's containers are gone")


def _form_swarm(hosts: Sequence[Host], engines: Sequence[PrivateDockerd]) -> None:
    first, *others = engines
    address = hosts[0].address
    first.docker("swarm", "init", "--advertise-addr", address, "--listen-addr", f"{address}:2377")
    token = first.docker("swarm", "join-token", "--quiet", "worker").strip()
    for host, engine in zip(hosts[1:], others, strict=True):
        own = ("--advertise-addr", host.address, "--listen-addr", f"{host.address}:2377")
        engine.docker("swarm", "join", "--token", token, *own, f"{address}:2377")


def answers(where: Host, port: int, host: str) -> bool:
    """Whether somebody answers a request from a host at another one."""
    ask = f"import urllib.request; urllib.request.urlopen('http://{host}:{port}/', timeout=2).read()"
    return subprocess.run([*where.enter, sys.executable, "-c", ask], capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def asking(where: Host, port: int, *hosts: str) -> Iterator[dict[str, Any]]:
    """Requests from a host at these others in turn, as long as the block lasts; their figures are there afterwards."""
    told: dict[str, Any] = {}
    command = [*where.enter, sys.executable, steady_requests.__file__, str(port), ",".join(hosts)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield told
        told.update(json.loads(process.communicate(timeout=60)[0]))
