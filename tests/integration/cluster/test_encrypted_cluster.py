"""Two public nodes and one behind NAT, with delay and loss, in a cluster that encrypts all of the tasks' traffic."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import product

import pytest

from stackd.net.overlay.wireguard import WireGuard
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.internet import PUBLIC, Internet, internet
from tests.support.images.rootfs import python_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "wireguard", "haproxy"), pytest.mark.timeout(1200)]

IMAGE = "python:3-alpine"
PORT = 8090
HOST_NAME = "shop.localhost"
COOKIES = {"route": "secret-of-the-route", "mesh": "secret-of-the-mesh", "overlay": "secret-of-the-overlay"}
PADDING_BYTES = 5000
"""Makes each response fill whole packets."""

WARNING = "the tasks' traffic between nodes is not encrypted"

SERVER = f"""
import os, signal, sys, urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Who(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        rest = b" " * {PADDING_BYTES}
        if self.path == "/both":
            request = urllib.request.Request("http://inner/", headers={{"Cookie": "{COOKIES["overlay"]}"}})
            rest = urllib.request.urlopen(request, timeout=15).read()
        body = os.environ["NODE"].encode() + b" " + rest
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 80), Who).serve_forever()
"""
"""Answers with its node's name. For /both, it adds the answer of the service `inner`."""


def stack(release: str) -> str:
    common = f"""
    image: {IMAGE}
    command: [python3, -c, {json.dumps(SERVER)}]
    environment: {{NODE: "{{{{.Node.Hostname}}}}", RELEASE: {release}}}
    deploy: {{mode: global, update_config: {{monitor: 1s, order: start-first}}}}"""
    return f"""
name: shop
x-stackd: {{executor: auto}}
services:
  web:{common}
    ports: ["{PORT}:80"]
    x-stackd: {{route: "{HOST_NAME}:80"}}
  inner:{common}
"""


class Site:
    """The shop, as the client sees it."""

    def __init__(self, network: Internet, cluster: Cluster) -> None:
        self.network = network
        self.cluster = cluster
        self.manager = cluster[0]

    def run(self, *command: str, node: ClusterNode | None = None) -> str:
        done = (node or self.manager).cli(*command, seconds=300)
        assert done.code == 0, f"{done.out}{done.err}\n{self.cluster.report()}"
        return done.out + done.err

    def join(self, node: ClusterNode) -> str:
        token = self.run("cluster", "join-token", "--quiet", "worker").strip()
        return self.run("cluster", "join", "--token", token, self.manager.address, node=node)

    def deploy(self, release: str) -> None:
        self.run("apply", "--yes", "-f", str(self.manager.write("shop.yaml", stack(release))))

    def task_ids(self) -> set[str]:
        return {task.id for task in self.manager.running_tasks()}

    def problems(self) -> set[str]:
        return {problem.code for problem in self.manager.status().problems if problem.kind == "network"}

    def connect(self, way: str, timeout: float = 20) -> http.client.HTTPConnection:
        """Connect to the route on the first node with HTTPS, or to the published port on the second."""
        address = (self.manager.host_of.address, 443) if way == "route" else (self.cluster[1].host_of.address, PORT)
        connection = http.client.HTTPConnection(HOST_NAME)
        connection.sock = self.network.client.call(socket.socket)
        connection.sock.settimeout(timeout)
        try:
            connection.sock.connect(address)
            if way == "route":
                connection.sock = ssl._create_unverified_context().wrap_socket(connection.sock, server_hostname=HOST_NAME)
        except OSError:
            connection.close()
            raise
        return connection

    def fetch(self, way: str, timeout: float = 20) -> tuple[str, ...]:
        """Return the nodes of the two tasks that have answered a request on a new connection."""
        with closing(self.connect(way, timeout)) as connection:
            return ask(connection, way, "/both")

    def connection_to(self, node: ClusterNode) -> http.client.HTTPConnection:
        """Return an open connection that the routing mesh has forwarded to this node."""
        for _ in range(50):
            connection = self.connect("mesh")
            if ask(connection, "mesh") == (node.name,):
                return connection
            connection.close()
        raise AssertionError(f"the routing mesh forwards nothing to {node.name}")

    def wait_for_every_path(self, nodes: list[ClusterNode]) -> None:
        """Wait until the route and the published port have each led to every node, and every node has asked every other."""
        names = [node.name for node in nodes]
        missing = {*product(("route", "mesh"), names), *product(names, names)}

        def has_seen_all() -> bool:
            for way in ("route", "mesh"):
                with suppress(OSError):
                    web, inner = self.fetch(way, timeout=3)
                    missing.difference_update({(way, web), (web, inner)})
            return not missing

        self.cluster.eventually(has_seen_all, "every path carries a request", 180)

    def cookies_seen(self) -> set[str]:
        capture = self.network.take_capture()
        assert capture
        return {way for way, cookie in COOKIES.items() if cookie.encode() in capture}

    @contextmanager
    def no_failed_request(self, during: str) -> Iterator[None]:
        """Send requests both ways during the block, and fail if one of them does."""
        answers: list[tuple[str, ...]] = []
        failures: list[str] = []
        is_over = threading.Event()

        def send(way: str) -> None:
            while not is_over.wait(0.05):
                try:
                    answers.append(self.fetch(way))
                except OSError as error:
                    failures.append(f"{way}: {error!r}")

        threads = [threading.Thread(target=send, args=(way,)) for way in ("route", "mesh") * 2]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
        print(f"{during}: {len(answers)} requests answered, {len(failures)} failed")
        assert answers
        assert not failures, f"{during}: {failures}\n{self.cluster.report()}"


def ask(connection: http.client.HTTPConnection, way: str, path: str = "/") -> tuple[str, ...]:
    """Send one request with the cookie of this way, and return the nodes that have answered. Raises OSError."""
    try:
        connection.request("GET", path, headers={"Cookie": COOKIES[way]})
        response = connection.getresponse()
        body = response.read()
    except http.client.HTTPException as error:
        raise OSError(repr(error)) from error
    if response.status != 200 or len(body) < PADDING_BYTES:
        raise OSError(f"status {response.status} with {len(body)} bytes")
    return tuple(body.decode().split())


def doctor(node: ClusterNode) -> str:
    command = [*node.where, *node.program, "doctor", "--data-dir", str(node.data)]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.needs("docker"))])
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with internet(delay_seconds=0.025, loss=0.01) as network, ExitStack() as stack:
        engines = []
        for host in network.hosts if request.param == "docker" else ():
            name = f"node{host.number + 1}"
            engines.append(stack.enter_context(private_dockerd(namespace=host.namespace, hostname=name, firewall=True)))
            engines[-1].import_image(IMAGE, python_archive())
        yield Site(network, stack.enter_context(cluster_of(3, engines=engines, network=network)))


def start_in_clear_text(site: Site) -> None:
    first, second, _ = site.cluster.nodes
    first.init()
    assert WARNING in site.join(second)
    assert WARNING in first.cli("status").out
    assert WARNING in doctor(first)
    assert WARNING in doctor(second)
    site.run("node", "update", "--entry", "on", first.name)
    site.deploy("one")
    site.wait_for_every_path([first, second])
    assert site.cookies_seen() == set(COOKIES)


def turn_on_after_opening_the_port(site: Site) -> None:
    first, second, _ = site.cluster.nodes
    tasks = site.task_ids()
    second.host_of.run(
        "nft", "add table ip shut; add chain ip shut in { type filter hook input priority 0; udp dport 2378 drop; }"
    )
    with closing(site.connection_to(first)) as connection, site.no_failed_request("turning encryption on"):
        refused = first.cli("cluster", "update", "--encrypt-traffic", seconds=300)
        assert refused.code != 0
        assert "node2 receives nothing from node1 through the tunnel" in refused.err
        second.host_of.run("nft", "delete table ip shut")
        site.cluster.eventually(lambda: "Encryption: on" in " ".join(site.run("cluster", "info").split()), "it goes on", 120)
        assert ask(connection, "mesh") == (first.name,)
    assert site.task_ids() == tasks
    site.network.take_capture()


def release_with_a_node_at_home(site: Site) -> None:
    assert WARNING not in site.join(site.cluster[2])
    site.cluster.eventually(lambda: len(site.task_ids()) == 6, "the node at home runs its tasks", 120)
    site.wait_for_every_path(site.cluster.nodes)
    tasks = site.task_ids()
    with site.no_failed_request("a release"):
        site.deploy("two")
    assert not site.task_ids() & tasks
    with site.no_failed_request("a key rotation"):
        assert "3 nodes have new keys" in site.run("network", "renew-keys")
    site.wait_for_every_path(site.cluster.nodes)
    assert not site.problems()


def change_the_address_at_home(site: Site) -> None:
    home = site.cluster[2]
    address = f"{PUBLIC}.51"
    with closing(site.connection_to(home)) as connection:
        site.network.change_home_address(address)
        site.cluster.eventually(lambda: site.manager.nodes()[home.name].address == address, "the manager knows it", 120)
        assert ask(connection, "mesh") == (home.name,)
    site.wait_for_every_path(site.cluster.nodes)


def restart_the_daemons(site: Site) -> None:
    for node in site.cluster.nodes[1:]:
        with closing(site.connection_to(site.cluster[2])) as connection, site.no_failed_request(f"a restart of {node.name}"):
            node.kill()
            assert ask(connection, "mesh") == ("node3",)
            node.start()
            site.cluster.until_ready(managers=1)


def break_the_tunnel_without_a_daemon(site: Site) -> None:
    second = site.cluster[1]
    second.kill()
    second.host_of.run("ip", "link", "delete", WireGuard(second.data / second.executor).device)
    tables = second.host_of.run("nft", "list", "tables").splitlines()
    second.host_of.run("nft", f"delete {next(table for table in tables if 'stackd_filter_' in table)}")
    site.cluster.eventually(lambda: fails(lambda: site.fetch("mesh", timeout=2)), "a request needs the tunnel")
    assert not [packet for packet in site.network.link.packets if is_vxlan(packet)]
    second.start()
    site.wait_for_every_path(site.cluster.nodes)


def turn_off(site: Site) -> None:
    first, second, home = site.cluster.nodes
    site.run("cluster", "leave", node=home)
    assert "sdwg" not in home.host_of.run("ip", "link")
    site.wait_for_every_path([first, second])
    tasks = site.task_ids()
    with closing(site.connection_to(first)) as connection, site.no_failed_request("turning encryption off"):
        site.run("cluster", "update", "--no-encrypt-traffic")
        assert ask(connection, "mesh") == (first.name,)
    site.wait_for_every_path([first, second])
    assert site.cookies_seen() == set(COOKIES)
    assert site.task_ids() == tasks
    assert WARNING not in first.cli("status").out + doctor(second)
    assert "240.83." not in second.host_of.run("ip", "route")


def fails(request: Callable[[], object]) -> bool:
    try:
        request()
    except OSError:
        return True
    return False


def is_vxlan(packet: bytes) -> bool:
    return packet[9] == socket.IPPROTO_UDP and int.from_bytes(packet[22:24]) == 2377


def test_no_cookie_crosses_the_internet_in_clear_text_and_no_request_fails(site: Site) -> None:
    start_in_clear_text(site)
    turn_on_after_opening_the_port(site)
    for step in (
        release_with_a_node_at_home,
        change_the_address_at_home,
        restart_the_daemons,
        break_the_tunnel_without_a_daemon,
    ):
        step(site)
        assert not site.cookies_seen(), step.__name__
    turn_off(site)
    assert site.network.link.dropped
