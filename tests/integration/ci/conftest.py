"""A manager with a Docker Engine, a registry and Gitea, in a network namespace of its own."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.integration.ci.runner import REGISTRY, Runner
from tests.support.fakes.oidc_issuer import oidc_issuer
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import busybox_archive
from tests.support.servers.gitea import gitea_server


@pytest.fixture
def runner(monkeypatch: pytest.MonkeyPatch) -> Iterator[Runner]:
    monkeypatch.delenv("STACKD_RESOLVE_IMAGE")
    with ExitStack() as stack:
        cluster = stack.enter_context(cluster_of(1))
        node = cluster[0]
        settings = {"version": 0.1, "storage": {"inmemory": {}}, "http": {"addr": REGISTRY}}
        (node.home / "registry.yml").write_text(json.dumps(settings))
        command = [*node.host_of.enter, "docker-registry", "serve", str(node.home / "registry.yml")]
        registry = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(registry.kill)
        engine = stack.enter_context(private_dockerd(namespace=node.host_of.namespace))
        engine.import_image("busybox:1.37", busybox_archive(), "ENV PATH=/bin")
        issuer = node.host_of.call(lambda: stack.enter_context(oidc_issuer()))
        cluster.form(managers=1)
        node.eventually(
            lambda: node.host_of.call(lambda: socket.create_connection(("127.0.0.1", 5000)).close() or True), "a registry"
        )
        yield Runner(node, engine, issuer, stack.enter_context(gitea_server(node.host_of.enter)))
