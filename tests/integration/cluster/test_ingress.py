"""Ingress nodes route HTTP requests by host name to tasks on any node."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from stackd.ingress.dns_check import host_resolvers
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.integration.cluster.ingress_support import IMAGE, SERVER, deploy, fetch, run_cli, until_served
from tests.support.clients import host_name_clients
from tests.support.clients.browser import Browser
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.shared_state import proxy_directories
from tests.support.images.archives import busybox_image, docker_archive
from tests.support.images.rootfs import python_archive
from tests.support.servers.pebble import name_server, pebble_server

pytestmark = pytest.mark.needs("root", "net", "haproxy", "docker", "pebble")


def stack(release: str = "one", order: str = "start-first") -> str:
    return f"""
name: shop
x-stackd: {{executor: auto}}
services:
  web:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(SERVER)}]
    environment: {{NODE: "{{{{.Node.Hostname}}}}", RELEASE: {release}}}
    x-stackd: {{drain_time: 10s, route: [app.test:8000, "*.example.com:8000", {{host: plain.test, port: 8000, tls: off}}]}}
    deploy:
      replicas: 3
      placement: {{max_replicas_per_node: 2}}
      restart_policy: {{delay: 100ms}}
      update_config: {{monitor: 100ms, order: {order}}}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Start three nodes: two ingress nodes, and one that uses the Docker executor."""
    home = tmp_path_factory.mktemp("names")
    with (
        network_of_hosts(3) as network,
        private_dockerd(namespace=network.hosts[2].namespace, hostname="node3", firewall=True) as engine,
        cluster_of(3, home=home, engines=[None, None, engine], network=network) as cluster,
    ):
        engine.import_image(IMAGE, python_archive())
        cluster.form(1)
        for name in ("node1", "node2"):
            run_cli(cluster[0], "node", "update", "--entry", "on", name)
        deploy(cluster[0], stack())
        for number in (0, 1):
            until_served(cluster, number)
        yield cluster


def proxy_of(node: ClusterNode) -> HaproxyRuntime:
    return HaproxyRuntime(proxy_directories(node.data / "process")[0])


def nodes_behind(cluster: Cluster, entry: int) -> set[str]:
    return {fetch(cluster, entry, "http://plain.test/").split()[0] for _ in range(12)}


def test_ingress_reaches_tasks_on_all_nodes_and_forwards_the_client_address(cluster: Cluster) -> None:
    client, nodes = cluster[2].host_of.address, {node.name for node in cluster.nodes}
    for entry in (0, 1):
        cluster.eventually(lambda entry=entry: nodes_behind(cluster, entry) == nodes, "processes and a container take requests")
        answers = {fetch(cluster, entry, "http://plain.test/", "-H", "X-Forwarded-For: 192.0.2.9") for _ in range(12)}
        assert {answer.partition(" ")[2] for answer in answers} == {f"one {client} http"}
    assert "No service has the name other.test" in fetch(cluster, 0, "http://other.test/")


def test_ingress_serves_https_with_the_cluster_ca_and_redirects_http(cluster: Cluster) -> None:
    root = cluster[2].home / "root.pem"
    cluster.eventually(lambda: cluster[0].cli("trust", "--print").code == 0, "the cluster CA has issued a certificate")
    root.write_text(run_cli(cluster[0], "trust", "--print"))
    for entry in (0, 1):
        cluster.eventually(lambda entry=entry: fetch(cluster, entry, "https://app.test/", "--cacert", str(root)), "https")
        seen = fetch(cluster, entry, "https://app.test/", "--cacert", str(root), "--http2", "-w", " %{http_version}")
        assert seen.endswith(f"{cluster[2].host_of.address} https 2")
        moved = fetch(cluster, entry, "http://app.test/x?y=1", "-w", "%{http_code} %{redirect_url}")
        assert moved == "308 https://app.test/x?y=1"
    names = {one["name"]: one for one in json.loads(run_cli(cluster[0], "status", "-o", "json"))["names"]}
    assert (names["app.test"]["https"], names["plain.test"]["https"]) == (True, False)


@pytest.mark.needs("chromium", "certutil")
def test_browser_accepts_the_ingress_certificate_after_trusting_the_cluster_ca(cluster: Cluster, tmp_path: Path) -> None:
    cluster.eventually(lambda: fetch(cluster, 0, "https://app.test/", "-k"), "https")
    root, store = tmp_path / "names.pem", tmp_path / ".pki" / "nssdb"
    root.write_text(run_cli(cluster[0], "trust", "--print"))
    store.mkdir(parents=True)
    enter = (*cluster[2].host_of.enter, "env", f"HOME={tmp_path}")
    names = (f"--host-resolver-rules=MAP app.test {cluster[0].host_of.address}, MAP * ~NOTFOUND", "--no-proxy-server")
    with Browser(tmp_path / "stranger", enter=enter, more=names) as browser:
        browser.open("http://app.test/", "ERR_CERT_AUTHORITY_INVALID")
    subprocess.run(["certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", "stackd", "-i", root], check=True)
    with Browser(tmp_path / "friend", enter=enter, more=names) as browser:
        browser.open("http://app.test/", f"{cluster[2].host_of.address} https")
        assert browser.run("location.href") == "https://app.test/"
        assert browser.run("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"


def test_no_ingress_request_fails_during_a_rolling_update(cluster: Cluster) -> None:
    """One client opens new connections. The other uses keep-alive connections, on which a POST can't be retried."""
    loads = [
        subprocess.Popen(
            [*cluster[2].host_of.enter, sys.executable, host_name_clients.__file__, place, "plain.test", "0", "8", way],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        for place, way in ((f"{cluster[0].host_of.address}:80", "new"), (f"{cluster[1].host_of.address}:80", "kept"))
    ]
    deploy(cluster[0], stack("two", "start-first"))
    deploy(cluster[0], stack("three", "stop-first"))
    deploy(cluster[0], stack("one"))
    results: list[dict[str, Any]] = [json.loads(load.communicate("\n", timeout=30)[0]) for load in loads]
    assert [one["faults"] for one in results] == [{}, {}]
    assert min(one["answered"] for one in results) > 500


GUARDED = f"""
name: guarded
x-stackd: {{executor: auto}}
secrets:
  admins: {{file: ./admins.txt}}
services:
  web:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(SERVER)}]
    environment: {{NODE: web, RELEASE: one}}
    x-stackd: {{route: [{{host: admin.test, port: 8000, users: admins}}, {{host: wrong.test, port: 1, tls: off}}]}}
    deploy: {{update_config: {{monitor: 100ms}}}}
  labelled:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(SERVER)}]
    environment: {{NODE: labelled, RELEASE: one}}
    expose: [8000]
    deploy:
      update_config: {{monitor: 100ms}}
      labels:
        traefik.http.routers.office.rule: Host(`office.test`)
        traefik.http.routers.office.middlewares: office@file
"""


def test_ingress_proxy_applies_rules_from_stack_files_labels_and_settings_and_status_shows_errors(cluster: Cluster) -> None:
    leader, client = cluster[0], cluster[2].host_of.address
    (leader.home / "admins.txt").write_text("ann:secret\n")
    deploy(leader, GUARDED)

    def answers(status: int, url: str, *options: str) -> bool:
        return fetch(cluster, 1, url, "-k", "-o", "/dev/null", "-w", "%{http_code}", *options) == str(status)

    cluster.eventually(lambda: answers(200, "https://admin.test/", "-u", "ann:secret"), "the user is admitted")
    assert answers(401, "https://admin.test/")
    cluster.eventually(lambda: answers(503, "https://office.test/"), "the route with an unknown middleware is blocked")
    file = leader.home / "dynamic.yml"
    file.write_text("http: {middlewares: {office: {ipAllowList: {sourceRange: [198.51.100.0/24]}}}}")
    settings = run_cli(leader, "cluster", "update", "--middlewares", str(file), "--trusted-proxy-add", client, "--access-log")
    assert f"{client}/32" in settings
    cluster.eventually(lambda: answers(200, "https://office.test/", "-H", "X-Forwarded-For: 198.51.100.7"), "it is served")
    assert answers(403, "https://office.test/")
    cluster.eventually(lambda: '"client":"198.51.100.7"' in (cluster[1].data / "access.log").read_text(), "it is logged")

    def failing() -> list[str]:
        fetch(cluster, 1, "http://wrong.test/[1-10]")
        problems = json.loads(leader.cli("status", "-o", "json").out)["problems"]
        return [one["subject"] for one in problems if one["kind"] == "errors"]

    cluster.eventually(lambda: "guarded_web" in failing(), "the 5xx answers are a problem")
    listed = run_cli(leader, "logs", "guarded", "--requests", "--status", "403,5xx", "-o", "json").splitlines()
    assert {(one["node"], one["host"], one["status"]) for one in map(json.loads, listed) if "warning" not in one} >= {
        ("node2", "office.test", 403),
        ("node2", "wrong.test", 503),
    }
    assert "Keep requests" in run_cli(leader, "cluster", "update", "--no-keep-requests")
    cluster.eventually(lambda: not list((cluster[1].data / "requests").rglob("*.jsonl")), "the requests are deleted")
    run_cli(leader, "cluster", "update", "--keep-requests")
    run_cli(leader, "cluster", "update", "--middlewares", "off", "--trusted-proxy-rm", client, "--no-access-log")
    run_cli(leader, "stack", "rm", "guarded")


@pytest.mark.long
def test_traefik_label_without_a_port_uses_the_images_exposed_port_with_and_without_docker(cluster: Cluster) -> None:
    command = ["sh", "-c", "echo found > /tmp/index.html; exec httpd -f -p 8081 -h /tmp"]
    image = busybox_image(form=docker_archive, name="exposing:1", Cmd=command, ExposedPorts={"8081/tcp": {}, "9000/tcp": {}})
    services = {}
    for node in cluster.nodes[1:]:
        node.load_image(image)
        placement = {"constraints": [f"node.hostname == {node.name}"]}
        services[node.name] = {
            "image": "exposing:1",
            "stop_grace_period": "0s",
            "labels": {"traefik.http.routers.web.rule": f"Host(`{node.name}.test`)"},
            "deploy": {"placement": placement, "update_config": {"monitor": "100ms"}},
        }
    deploy(cluster[0], json.dumps({"name": "exposing", "services": services}))
    for name in services:
        cluster.eventually(lambda name=name: "found" in fetch(cluster, 0, f"https://{name}.test/", "-k"), f"{name} is served")
    run_cli(cluster[0], "stack", "rm", "exposing")


HOOK = """#!/bin/sh
cd "$(dirname "$0")"
[ "$1" = present ] && echo "$2 $3" >> zone
while [ -e hold ]; do sleep 0.05; done
"""
"""ACME DNS hook that writes a record for the test's DNS server, then blocks while the file `hold` exists."""


def test_acme_order_completes_after_the_leader_is_killed_midway(cluster: Cluster, tmp_path: Path) -> None:
    leader, other = cluster[0], cluster[2].host_of
    hook, hold = tmp_path / "hook", tmp_path / "hold"
    hook.write_text(HOOK)
    hook.chmod(0o755)
    hold.touch()
    (resolver, *_) = host_resolvers()
    leader.host_of.run("ip", "address", "add", resolver, "dev", "lo")
    leader.host_of.run("ip", "link", "set", "lo", "up")
    with (
        pebble_server(tmp_path, other.address, leader.host_of.address, other.enter) as authority,
        name_server(resolver, authority.zone, leader.host_of.enter),
    ):
        options = ("--acme-directory", authority.directory, "--acme-roots", str(authority.roots), "--acme-hook", str(hook))
        run_cli(leader, "cluster", "update", "--acme-email", "ops@example.com", *options)
        cluster.eventually(authority.zone.exists, "the order is under way")
        leader.kill()
        hold.unlink()
        leader.start()
        cluster.until_ready(1)
        cluster.eventually(lambda: name_of(leader, "*.example.com")["https"], "there is a certificate")
        assert authority.orders == 1
        cluster.eventually(lambda: fetch(cluster, 1, "https://any.example.com/", "-k"), "the other node serves it")
        run_cli(leader, "cluster", "update", "--acme-email", "off")


def name_of(node: ClusterNode, name: str) -> dict[str, Any]:
    names: list[dict[str, Any]] = json.loads(run_cli(node, "status", "-o", "json"))["names"]
    return next(one for one in names if one["name"] == name)


def test_ingress_proxy_survives_a_daemon_restart_and_is_restarted_if_killed(cluster: Cluster) -> None:
    node = cluster[1]
    pid = proxy_of(node).info()["Pid"]
    node.kill()
    assert "one" in fetch(cluster, 1, "http://plain.test/")
    node.start()
    cluster.until_ready(1)
    until_served(cluster, 1)
    assert proxy_of(node).info()["Pid"] == pid
    subprocess.run(["kill", "-9", pid], check=True)
    until_served(cluster, 1)
    assert proxy_of(node).info()["Pid"] != pid
    run_cli(cluster[0], "node", "update", "--entry", "off", "node2")
    cluster.eventually(lambda: not fetch(cluster, 1, "http://plain.test/"), "the port is closed")
    cluster.eventually(lambda: not proxy_directories(node.data / "process"), "nothing is left of the proxy")
