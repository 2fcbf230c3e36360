"""Guarantee 11 on real servers: releases of one replica with a route, and without a health check or update settings."""

import json
import re
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from itertools import count, cycle

import pytest

from stackd.net.kernel import namespaces
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.images.archives import entry, layer

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "applications"), pytest.mark.timeout(900)]

SECONDS = 300.0
FAILED, ROLLED_BACK = 5, 6
BROKEN = layer(entry("app/broken.py", b"import time; time.sleep(1); raise KeyError('no-such-option')", mode=0o644))
NODE_OF = {"process": "node2", "docker": "node3"}


def run(cluster, *arguments, code=0):
    done = cluster[0].cli(*arguments, seconds=SECONDS)
    assert done.code == code, f"{arguments}: {done.out}{done.err}\n{cluster.report()}"
    return done.out + done.err


def prepare(cluster, entry_nodes, *images):
    cluster.form(1)
    for image in images:
        (file := cluster[0].home / "image.tar").write_bytes(image)
        run(cluster, "image", "push", "--file", file)
    for name in entry_nodes:
        run(cluster, "node", "update", "--entry", "on", name)


@pytest.fixture(scope="module")
def three_nodes():
    with (
        network_of_hosts(3) as network,
        private_dockerd(namespace=network.hosts[2].namespace, hostname="node3", firewall=True) as engine,
        cluster_of(3, engines=[None, None, engine], network=network) as cluster,
    ):
        prepare(cluster, ("node1", "node3"), applications.gunicorn_image("app:1", BROKEN), applications.gitea_image())
        yield cluster


class Site:
    """A stack with one service on `node`, and its clients. They use the first and the last node as entries in turn."""

    port, crashing_argument = 0, ""

    def __init__(self, cluster, node):
        self.name = f"{type(self).__name__.lower()}-{node}"
        self._cluster, self._node = cluster, node
        self._entries, self._releases, self._headers = cycle((cluster[0], cluster[-1])), count(1), {}

    def service(self, number, address):
        raise NotImplementedError

    def visit(self):
        """Send the application's usual request, and return its status code or error."""
        return self.request("/", {"order": 1})[0]

    def release(self, kind="good", deadline="30s", failure=ROLLED_BACK):
        """Apply a release of this kind, check the exit code, and return the output. `deadline` only ends a wait sooner."""
        web = self.service(next(self._releases), "127.0.0.1" if kind == "unreachable" else "0.0.0.0")
        web["command"][-1] = self.crashing_argument if kind == "crash" else web["command"][-1]
        web["deploy"] = {"placement": {"constraints": [f"node.hostname == {self._node}"]}}
        web["x-stackd"] = {"route": {"host": f"{self.name}.test", "port": self.port + (kind == "mistyped"), "tls": "off"}}
        web["x-stackd"] |= {"update": {"progress_deadline": deadline}} if kind in ("unreachable", "mistyped") else {}
        file = self._cluster[0].home / f"{self.name}.yaml"
        file.write_text(json.dumps({"name": self.name, "services": {"web": web}, "volumes": {"data": {}}}))
        return run(self._cluster, "apply", "-f", file, "--yes", code=0 if kind == "good" else failure)

    def move_route(self, port, code):
        """Apply the last release with another port in its route, check the exit code, and return the output."""
        file = self._cluster[0].home / f"{self.name}.yaml"
        stack = json.loads(file.read_text())
        stack["services"]["web"]["x-stackd"]["route"]["port"] = port
        stack["services"]["web"]["x-stackd"]["update"] = {"progress_deadline": "3s"}
        file.write_text(json.dumps(stack))
        return run(self._cluster, "apply", "-f", file, "--yes", code=code)

    def install(self):
        self.release()
        self.until_served()

    def until_served(self):
        self._cluster.eventually(lambda: self.request("/")[0] == self.request("/")[0] == 200, "the site answers", SECONDS)

    def request(self, path, body=None):
        """Send a GET, or a POST of `body`, on a new connection. Return the status code or error, the body and the headers."""
        host = next(self._entries).host_of
        headers = {"Host": f"{self.name}.test", "Content-Type": "application/json", **self._headers}
        try:
            with closing(HTTPConnection(host.address)) as client:
                client.sock = namespaces.inside(f"/run/netns/{host.namespace}", socket.socket)
                client.sock.settimeout(90)
                client.sock.connect((host.address, 80))
                client.request("POST" if body else "GET", path, body and json.dumps(body), headers)
                response = client.getresponse()
                return response.status, response.read().decode().strip(), response.headers
        except (OSError, HTTPException) as error:
            return repr(error), "", {}

    @contextmanager
    def losing_no_request(self):
        """Start five requests a second during the block, whether or not earlier ones are answered. None may fail."""
        sent, done = [], threading.Event()
        with ThreadPoolExecutor(200) as clients:

            def send():
                while not done.wait(0.2):
                    sent.append(clients.submit(self.visit))

            clients.submit(send)
            try:
                yield sent
            finally:
                done.set()
        results = Counter(one.result() for one in sent)
        assert set(results) in ({200}, {201}), f"{results}\n{self._cluster.report()}"

    def cause_of(self, kind):
        return "no-such-option" if kind == "crash" else f"listens on 127.0.0.1:{self.port}, but not on 0.0.0.0:{self.port}"

    def roll_back_as_told(self, output):
        command = re.search(r"`stackd ((?:service )?rollback[^`]*)`", output)
        assert command, output
        run(self._cluster, *command[1].split(), *["--yes"] * command[1].startswith("rollback"))
        self.until_served()


class Gunicorn(Site):
    """It listens before it loads the application, so a crashing release accepts connections that it never answers."""

    port, crashing_argument = 8000, "broken"

    def service(self, number, address):
        command = ["gunicorn", "--bind", f"{address}:{self.port}", "app"]
        return {"image": "app:1", "command": command, "environment": {"GREETING": f"release {number}"}}


class Checked(Gunicorn):
    """Its health check asks localhost, as most do, so it passes even if nobody else can connect."""

    def service(self, number, address):
        test = ["CMD", "python3", "-c", f"import socket; socket.create_connection(('127.0.0.1', {self.port}))"]
        return super().service(number, address) | {"healthcheck": {"test": test, "interval": "1s", "start_period": "1m"}}


class Gitea(Site):
    """Each visit adds a label to an organization, so the database counts the requests that were delivered."""

    port, crashing_argument = 3000, "--no-such-option"
    _PROGRAM, _LABELS = ("gitea", "--config", "/data/app.ini"), "/api/v1/orgs/team/labels"

    def service(self, number, address):
        environment = {"HTTP_ADDR": address, "RELEASE": str(number)}
        return {"image": "gitea:1", "command": [*self._PROGRAM, "web"], "environment": environment, "volumes": ["data:/data"]}

    def install(self):
        super().install()
        users = ("exec", f"{self.name}_web", "gosu", "www-data", *self._PROGRAM, "admin", "user")
        options = ("--random-password", "--email=a@example.org", "--must-change-password=false")
        run(self._cluster, *users, "create", "--username=example", *options)
        printed = run(self._cluster, *users, "generate-access-token", "--username=example", "--scopes=all", "--raw")
        self._headers = {"Authorization": f"token {re.search('[0-9a-f]{40}', printed)[0]}"}
        assert self.request("/api/v1/orgs", {"username": "team"})[0] == 201

    def visit(self):
        return self.request(self._LABELS, {"name": "visit", "color": "#000000"})[0]

    def visits(self):
        return int(self.request(self._LABELS)[2]["X-Total-Count"])


def test_a_good_release_loses_no_request_and_an_unreachable_one_is_rolled_back():
    with cluster_of(1) as cluster:
        prepare(cluster, ("node1",), applications.gunicorn_image())
        site = Gunicorn(cluster, "node1")
        site.install()
        with site.losing_no_request():
            site.release()
            assert "until it listens on 0.0.0.0:800;" in site.move_route(800, ROLLED_BACK)
            site.move_route(site.port, 0)
        assert site.request("/")[1] == "release 2"
        with site.losing_no_request():
            assert site.cause_of("unreachable") in site.release("unreachable", deadline="7s")
        assert site.request("/")[1] == "release 2"


@pytest.mark.long
@pytest.mark.needs("docker", "git", "gitea")
@pytest.mark.parametrize("executor", NODE_OF)
class TestReleases:
    def test_without_a_volume(self, three_nodes, executor):
        site = Gunicorn(three_nodes, NODE_OF[executor])
        site.install()
        with site.losing_no_request():
            site.release()
        for kind in ("crash", "unreachable"):
            with site.losing_no_request():
                output = site.release(kind)
            assert site.cause_of(kind) in output
            assert site.request("/")[1] == "release 2"

    def test_with_sqlite_on_a_volume(self, three_nodes, executor):
        site = Gitea(three_nodes, NODE_OF[executor])
        site.install()
        with site.losing_no_request() as sent:
            site.release()
        for kind in ("crash", "unreachable"):  # both change the volume, into which the entrypoint writes app.ini
            output = site.release(kind, failure=FAILED)
            assert site.cause_of(kind) in output
            assert site.visit() == 503, "the old version has started unasked"
            site.roll_back_as_told(output)
            assert site.visits() == len(sent)
        run(three_nodes, "stop", site.name)


@pytest.mark.long
@pytest.mark.needs("docker", "git", "gitea")
@pytest.mark.parametrize("executor", NODE_OF)
def test_a_healthy_release_that_its_route_cannot_reach_is_rolled_back(three_nodes, executor):
    site = Checked(three_nodes, NODE_OF[executor])
    site.install()
    with site.losing_no_request():
        site.release()
        assert site.cause_of("unreachable") in site.release("unreachable")
        assert "listens on 0.0.0.0:8000, but not on 0.0.0.0:8001" in site.release("mistyped")
    assert site.request("/")[1] == "release 2"
    run(three_nodes, "stop", site.name)
