"""An entry node that is only a worker reports its proxy's state and its webhooks to the leader."""

import json
import socket

import pytest

from stackd.ingress.dns_check import host_resolvers
from tests.integration.cluster.ingress_support import run_cli
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.servers.pebble import name_server, pebble_server

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "haproxy", "pebble", "git"), pytest.mark.timeout(600)]

HOST = "shop.example.com"
STACK = f"""
services:
  web:
    image: host
    command: [sleep, "1000"]
    x-stackd: {{route: "{HOST}:8000"}}
    deploy: {{replicas: 0}}
"""


def test_certificate_follows_the_free_port_and_carries_a_webhook(tmp_path):
    repository = Repository(tmp_path / "ops")
    repository.commit({"shop.yaml": STACK})
    with cluster_of(2) as cluster:
        cluster.form(1)
        leader, entry = cluster.nodes
        (resolver, *_) = host_resolvers()
        leader.host_of.run("ip", "address", "add", resolver, "dev", "lo")
        leader.host_of.run("ip", "link", "set", "lo", "up")
        address = entry.host_of.address
        with (
            pebble_server(tmp_path, leader.host_of.address, address, leader.where) as authority,
            name_server(resolver, authority.zone, leader.where, address),
            entry.host_of.call(lambda: socket.create_server(("", 80))) as other_program,
        ):
            run_cli(leader, "node", "update", "--entry", "on", entry.name)
            run_cli(leader, "source", "add", "ops", "--git", str(repository.path), "--interval", "24h")
            cluster.eventually(lambda: "already in use" in leader.cli("status", "-o", "json").out, "the port is reported")
            options = ("--acme-directory", authority.directory, "--acme-roots", str(authority.roots))
            run_cli(leader, "cluster", "update", "--acme-email", "ops@example.com", *options)
            cluster.eventually(lambda: "waiting for the proxy" in leader.cli("status", "-o", "json").out, "the order waits")
            assert authority.orders == 0

            webhook = json.loads(run_cli(leader, "source", "webhook", "ops", "-o", "json"))
            commit = repository.commit({"README": "changed"})
            other_program.close()
            curl = f"curl -sk -m 30 --resolve {HOST}:443:{address} -H 'X-Gitlab-Token: {webhook['secret']}' -d x"
            request = f"{curl} {webhook['url']}?wait || sleep 1"
            cluster.eventually(lambda: commit in leader.host_of.run("sh", "-c", request), "the webhook arrives over HTTPS")
            assert authority.orders == 1
