"""Three managers with a Docker Engine each, and a git source whose images say which of them has built them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.builders.sources import Repository
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

MANAGERS = 3
BASE = "localhost:1/base:1"
"""An image that no registry has. Each engine's copy has that node's name in the variable BUILDER."""

SERVICE = "command: sleep 100000, stop_grace_period: 0s, deploy: {mode: global, update_config: {monitor: 0s, parallelism: 0}}"


class BuildingManagers:
    """The cluster, and the repository of the stack `shop`, which runs on every node."""

    def __init__(self, home: Path, cluster: Cluster, engines: Sequence[PrivateDockerd]) -> None:
        self.cluster = cluster
        self.repository = Repository(home / "shop")
        self._engines = dict(zip(cluster.nodes, engines, strict=True))

    def add_base(self, node: ClusterNode, name: str = BASE) -> None:
        self._engines[node].import_image(name, busybox_archive(), f"ENV BUILDER={node.name}")

    def push(self, version: str, *, base: str = BASE, step: str = "true") -> None:
        files = {
            ".stackd.yaml": "build: true\n",
            "shop.yaml": f"services:\n  web: {{build: ., {SERVICE}}}\n",
            "Dockerfile": f"FROM {base}\nENV SHOP={version}\nRUN {step}\n",
        }
        self.repository.commit(files)

    def containers(self, node: ClusterNode) -> list[dict[str, str]]:
        """Return the variables of each container that a node's engine runs."""
        engine = self._engines[node]
        found = []
        for container in engine.docker("ps", "--quiet").split():
            with contextlib.suppress(RuntimeError):  # it was removed meanwhile
                found.append(dict(line.split("=", 1) for line in engine.inspect(container)["Config"]["Env"]))
        return found

    def builder_of(self, version: str, nodes: Sequence[ClusterNode]) -> str:
        """Return the node that has built a version if all of `nodes` run only that one image of the shop, or else ""."""
        builders = set()
        for node in nodes:
            shops = [variables for variables in self.containers(node) if "SHOP" in variables]
            if [variables["SHOP"] for variables in shops] != [version]:
                return ""
            builders.add(shops[0]["BUILDER"])
        return builders.pop() if len(builders) == 1 else ""


@contextlib.contextmanager
def building_managers(home: Path, nodes_home: Path | None = None) -> Iterator[BuildingManagers]:
    home.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(MANAGERS))
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{number}"))
            for number, host in enumerate(network.hosts, 1)
        ]
        cluster = stack.enter_context(cluster_of(MANAGERS, engines=engines, network=network, home=nodes_home, started=False))
        site = BuildingManagers(home, cluster, engines)
        client = build_client(home)
        for node in cluster.nodes:
            node.environment = client
            site.add_base(node)
        cluster.start()
        cluster.form(MANAGERS)
        yield site
