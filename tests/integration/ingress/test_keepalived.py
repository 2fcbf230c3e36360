"""The health path on real nodes, behind the manual's configurations of keepalived and of a load balancer."""

import json
import subprocess
import time
from contextlib import ExitStack
from itertools import combinations

import pytest

from stackd.agent.entry_health.checker import ROUND_SECONDS, SILENT_ROUNDS
from tests.integration.cluster.ingress_support import deploy, run_cli
from tests.manual.pages import Page
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "keepalived"), pytest.mark.long, pytest.mark.timeout(600)]

PAGE = Page("guides/ingress-and-https.md")
_, *TURN_ON = PAGE["Survive the loss of an entry node"].command().split()

SERVER = """
import os, socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/crash":
            os._exit(1)
        if self.path == "/data":
            socket.create_connection(("db", 8000), 5).close()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"page")
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""

STACK = """
networks: {front: {}, inner: {}}
x-stackd: {executor: process}
services:
  web:
    image: host
    command: [/usr/bin/python3, -c, SERVER]
    networks: [front, inner]
    depends_on: [db]
    deploy: {mode: global, placement: {constraints: [node.hostname!=node3]}, restart_policy: {condition: none}}
    x-stackd: {route: {host: shop.test, port: 8000, tls: off}}
  db:
    image: host
    command: [/usr/bin/python3, -c, SERVER]
    networks: [inner]
    deploy: {placement: {constraints: [node.hostname==node3]}}
"""


class Site:
    """Two entry nodes with a web server each, a manager with their database, and a visitor's host with the load balancer."""

    def __init__(self, cluster, started):
        self.cluster = cluster
        self.entries = cluster.nodes[:2]
        self.manager = cluster[2]
        self.visitor = cluster.network.add_host(3)
        self._started = started
        subnet = self.visitor.address.rpartition(".")[0]
        self.floating = f"{subnet}.100"

    def start(self):
        self.cluster.form(3)
        for node in self.entries:
            self.update(node, "--entry", "on")
        deploy(self.manager, STACK.replace("SERVER", json.dumps(SERVER)))
        run_cli(self.manager, *TURN_ON)
        for node in self.entries:
            files = f"--pid={node.home}/k.pid", f"--vrrp_pid={node.home}/v.pid"
            self._run(node.host_of, "With keepalived", "keepalived", "--vrrp", "--dont-fork", "--log-console", *files)
        self._run(self.visitor, "With a load balancer", "haproxy", "-db")
        self.until(lambda: self.health(*self.entries) == ["ok", "ok"] and self.serves("/data"), "both nodes pass")

    def _run(self, host, heading, *command):
        config = self.manager.home / f"{host.number}.conf"
        text = PAGE[heading].text.replace("203.0.113.100", self.floating)
        for example, node in zip(("203.0.113.7", "203.0.113.8"), self.entries, strict=True):
            text = text.replace(example, node.host_of.address)
        config.write_text(text)
        process = self._started.enter_context(subprocess.Popen([*host.enter, *command, "-f", config]))
        self._started.callback(process.terminate)

    def update(self, node, *options):
        run_cli(self.manager, "node", "update", *options, node.name)

    def get(self, address, path):
        curl = "curl", "-s", "--noproxy", "*", "--max-time", "3", "-H", "Host: shop.test", f"http://{address}{path}"
        return subprocess.run([*self.visitor.enter, *curl], capture_output=True, text=True, check=False).stdout.strip()

    def health(self, *nodes):
        return [self.get(node.host_of.address, TURN_ON[-1]) for node in nodes]

    def serves(self, path, text="page"):
        """Return True if several requests in a row succeed, at the floating address and through the load balancer."""
        return all(self.get(address, path) == text for address in (self.floating, self.visitor.address) * 4)

    def holders(self):
        return [node for node in self.entries if self.floating in node.host_of.run("ip", "address")]

    def holder_and_standby(self):
        self.until(lambda: len(self.holders()) == 1, "one node has the address")
        return sorted(self.entries, key=lambda node: node not in self.holders())

    def separate(self, *nodes):
        """Drop all packets between these nodes but VRRP's, as when their private network fails."""
        for pair in combinations(nodes, 2):
            for node, other in (pair, reversed(pair)):
                node.host_of.run("nft", f"add rule inet cut input ip saddr {other.host_of.address} ip protocol != 112 drop")

    def until(self, condition, what):
        began = time.monotonic()
        self.cluster.eventually(condition, what)
        print(f"{what}: {time.monotonic() - began:.1f} s")

    def keeps(self, condition):
        """Check a condition for longer than a node takes to fail the path, or keepalived to react."""
        end = time.monotonic() + 2 * SILENT_ROUNDS * ROUND_SECONDS
        while time.monotonic() < end:
            assert condition()


@pytest.fixture
def site():
    with cluster_of(3) as cluster, ExitStack() as started:
        site = Site(cluster, started)
        site.start()
        yield site


def test_visitors_leave_a_node_without_its_database_and_are_served_if_all_nodes_fail(site):
    first, second = site.holder_and_standby()
    site.separate(first, second)
    site.separate(first, site.manager)
    site.until(lambda: site.health(first, second) == ["cut off", "ok"], "only the cut-off node fails")
    site.until(lambda: site.holders() == [second] and site.get(site.floating, "/data") == "page", "the first page is served")
    site.until(lambda: site.serves("/data"), "all visitors reach the other node")

    site.separate(second, site.manager)
    site.until(lambda: site.health(first, second) == ["cut off", "cut off"], "both nodes fail")
    site.keeps(lambda: site.serves(TURN_ON[-1], "cut off"))
    site.until(lambda: site.serves("/"), "pages without data are served")

    site.cluster.network.heal()
    site.until(lambda: site.health(first, second) == ["ok", "ok"], "both nodes pass again")


def test_lost_quorum_stopped_daemons_and_a_broken_application_pass_but_hide_no_cut(site):
    first, second = site.holder_and_standby()

    def nothing_moves():
        return site.health(first, second) == ["ok", "ok"] and site.holders() == [first]

    second.kill()
    site.manager.kill()
    site.keeps(nothing_moves)
    first.kill()
    site.keeps(lambda: nothing_moves() and site.serves("/data"))
    site.until(lambda: "unavailable" in site.get(site.floating, "/crash"), "all web servers have crashed")
    site.keeps(nothing_moves)

    site.separate(first, second)
    site.separate(first, site.manager)
    site.until(lambda: site.holders() == [second], "the address leaves the cut-off node")
    first.start()
    site.keeps(lambda: site.health(first, second) == ["cut off", "ok"])


def test_visitors_leave_a_node_without_a_proxy_and_a_drained_one_until_it_is_the_last(site):
    first, second = site.holder_and_standby()
    site.update(first, "--entry", "off")
    site.until(lambda: site.holders() == [second] and site.serves("/data"), "visitors leave a node without a proxy")
    site.update(first, "--entry", "on")
    site.until(lambda: site.health(first) == ["ok"], "the proxy is back")
    site.keeps(lambda: site.holders() == [second])

    site.update(second, "--availability", "drain")
    site.until(lambda: site.health(first, second) == ["ok", "drained"], "the drained node fails")
    site.until(lambda: site.holders() == [first] and site.serves(TURN_ON[-1], "ok"), "visitors leave the drained node")
    assert site.get(second.host_of.address, "/data") == "page"

    site.cluster.network.disconnect(first.host_of)
    site.until(lambda: site.serves(TURN_ON[-1], "ok"), "the drained node takes over from a dead host")
    site.cluster.network.reconnect(first.host_of)
