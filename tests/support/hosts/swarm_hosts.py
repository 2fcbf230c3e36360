"""Hosts that belong to both a real Docker Swarm and a stackd cluster, for migration tests under load.

Swarm uses its default ports, and stackd uses others. Ports are published with `mode: host`, because Swarm's routing mesh needs
IPVS.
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
"""Published ports of the `web` and `db` services."""

_SERVE = "echo hello > /index.html; trap 'exit 0' TERM; httpd -f -p 80 -h / & wait"


def moved_file() -> str:
    """Return the stack file as adapted for stackd: `web` has fewer tasks than there are hosts, but responds on all of them."""
    body = json.loads(stack_file())
    replicas = {"replicas": 2, "placement": {"max_replicas_per_node": 1}}
    body["services"]["web"] |= {"ports": [f"{WEB}:80"], "deploy": replicas}
    return json.dumps(body)


def stack_file(*wanted: str) -> str:
    """Return a stack file with the `wanted` services, or both by default.

    `web` is global and stateless. `db` has one task, and logs each start to its volume.
    """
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
    """Hosts in both clusters. `cluster` is the stackd cluster, whose first node is also the Swarm manager."""

    def __init__(self, cluster: Cluster, engines: Sequence[PrivateDockerd]) -> None:
        self.cluster = cluster
        self.engines = engines

    def deploy(self, name: str, file: Path) -> None:
        """Deploy a stack to Swarm, and wait until it runs."""
        manager = self.engines[0]
        manager.docker("stack", "deploy", "--resolve-image=never", "-c", str(file), name)
        wait_until(lambda: self._runs(name), 120, f"Swarm runs {name}")

    def _runs(self, name: str) -> bool:
        found = self.engines[0].docker("stack", "services", name, "--format", "{{.Replicas}}").split()
        counts = [one.partition("/") for one in found if "/" in one]
        return bool(counts) and all(running == wanted != "0" for running, _, wanted in counts)

    def running(self, service: str) -> list[int]:
        """Return the numbers of the hosts that run Swarm containers of the service."""
        chosen = ("ps", "--filter", f"label=com.docker.swarm.service.name={service}", "--format", '{{.Label "stackd.task"}}.')
        return [number for number, engine in enumerate(self.engines) if "." in engine.docker(*chosen).split()]

    def do(self, *command: str | Path) -> str:
        """Run a stackd command on the first host, and return its output."""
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
    """Start a dockerd that leaves its swarm at teardown. Otherwise Swarm would replace the removed containers."""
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


def responds(where: Host, port: int, host: str) -> bool:
    """Return True if an HTTP request from the host `where` to `host` succeeds."""
    ask = f"import urllib.request; urllib.request.urlopen('http://{host}:{port}/', timeout=2).read()"
    return subprocess.run([*where.enter, sys.executable, "-c", ask], capture_output=True, check=False).returncode == 0


@contextlib.contextmanager
def sending_requests(where: Host, port: int, *hosts: str) -> Iterator[dict[str, Any]]:
    """Send requests from `where` to `hosts` in turn during the block. The yielded dict holds the totals afterwards."""
    totals: dict[str, Any] = {}
    command = [*where.enter, sys.executable, steady_requests.__file__, str(port), ",".join(hosts)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield totals
        totals.update(json.loads(process.communicate(timeout=60)[0]))
