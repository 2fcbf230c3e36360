"""The two managers that the differential tests compare."""

from __future__ import annotations

from contextlib import ExitStack
from typing import NamedTuple

import pytest

from tests.integration.docker_api.differential import scenarios
from tests.integration.docker_api.differential.service_specs import IMAGE
from tests.integration.docker_api.differential.transcript import Transcript
from tests.support.clients.docker_api import ApiClient
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.swarm import Swarm
from tests.support.images.rootfs import busybox_archive


class Servers(NamedTuple):
    swarm: ApiClient
    stackd: ApiClient


@pytest.fixture(scope="package")
def servers():
    """Provide clients for a Swarm manager and a stackd manager, each with its own Docker Engine and a drained node."""
    with ExitStack() as stack:
        theirs = stack.enter_context(private_dockerd(isolated=True, hostname="node1"))
        Swarm(theirs)
        network = stack.enter_context(network_of_hosts(1))
        ours = stack.enter_context(private_dockerd(namespace=network.hosts[0].namespace, hostname="node1"))
        cluster = stack.enter_context(cluster_of(1, engines=[ours], network=network))
        cluster.form(managers=1)
        for engine in (theirs, ours):
            engine.import_image(IMAGE, busybox_archive())
        api = ApiClient(cluster[0].data / "docker.sock")
        scenarios.set_availability(Transcript(api), "drain")
        yield Servers(ApiClient(theirs.socket), api)
        assert "Traceback" not in cluster[0].log.read_text()


@pytest.fixture
def idle_pairs():
    """Provide two Docker Engines and two stackd nodes that are in no cluster, each pair as (client, client, first address)."""
    with ExitStack() as stack:
        networks = [stack.enter_context(network_of_hosts(2)) for _ in Servers._fields]
        theirs, ours = (
            [stack.enter_context(private_dockerd(namespace=host.namespace)) for host in network.hosts] for network in networks
        )
        cluster = stack.enter_context(cluster_of(2, engines=ours, network=networks[1]))
        sockets = [engine.socket for engine in theirs], [node.data / "docker.sock" for node in cluster.nodes]
        yield [(*map(ApiClient, pair), network.hosts[0].address) for pair, network in zip(sockets, networks, strict=True)]
        assert not [node.name for node in cluster.nodes if "Traceback" in node.log.read_text()]
