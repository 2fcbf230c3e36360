"""Canaries on three nodes with HAProxy, at 20 requests a second, driven through the CLI. Run with -s to see the counts."""

from __future__ import annotations

import json
import threading
import time
from collections import Counter
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net", "haproxy"), pytest.mark.long, pytest.mark.timeout(400)]

PYTHON = "/usr/bin/python3"
REQUESTS_PER_SECOND = 20
ROLLED_BACK, TIMED_OUT = 6, 4

SERVER = """
import http.client, os, signal, sys, traceback
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
release, switches = sys.argv[1], []
def query():
    database = http.client.HTTPConnection("db", 8000)
    database.request("GET", "/")
    return database.getresponse().status
class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        switches.extend([1] * (self.path == "/switch"))
        status = (200, 503)[len(switches) % 2] if release == "db" else query()
        try:
            if release == "bad":
                {}["currency"]
        except KeyError:
            traceback.print_exc()
            status = 500
        self.send_response(status)
        self.end_headers()
        self.wfile.write(release.encode())
    def log_message(self, *_):
        pass
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 8001 if release == "deaf" else 8000), Shop).serve_forever()
"""
"""A web application that asks its database for each request. The release `db` is that database; /switch turns it off or on."""


class Shop:
    def __init__(self, cluster):
        self.cluster, self.node = cluster, cluster[0]

    def file(self, release, canary="{time: 10s}", replicas=3, deadline="10m"):
        path = self.node.home / "shop.yaml"
        path.write_text(f"""
name: shop
x-stackd: {{executor: process}}
services:
  db:
    image: python
    command: {json.dumps([PYTHON, "-c", SERVER, "db"])}
    x-stackd: {{route: {{host: db.test, port: 8000, tls: off}}}}
  web:
    image: python
    command: {json.dumps([PYTHON, "-u", "-c", SERVER, release])}
    x-stackd:
      route: {{host: shop.test, port: 8000, tls: off}}
      update: {{canary: {canary}, progress_deadline: {deadline}}}
    deploy:
      replicas: {replicas}
      update_config: {{monitor: 2s, order: start-first, failure_action: rollback}}
      rollback_config: {{monitor: 1s}}
""")
        return str(path)

    def cli(self, *command, code=0):
        done = self.node.cli(*command)
        print(f"$ stackd {' '.join(command)}\n{done.err}{done.out}")
        assert code is None or done.code == code, self.node.report()
        return done.err + done.out

    def apply(self, *settings, code=0, **more):
        return self.cli("apply", "-f", self.file(*settings, **more), code=code)

    def tasks(self):
        return {task.id for task in self.node.running_tasks("shop_web")}

    def canary(self):
        return self.node.services()["shop_web"].rollout.canary

    def get(self, entry=0, path="/", **headers):
        """Send a request to an entry node from the third host, and return the status and the release that answered."""

        def send():
            connection = HTTPConnection(self.cluster[entry].host_of.address, timeout=10)
            try:
                connection.request("GET", path, headers={"Host": "shop.test", **headers})
                response = connection.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                return 0, str(error)
            finally:
                connection.close()

        return self.cluster[2].host_of.call(send)

    @contextmanager
    def load(self):
        """Send REQUESTS_PER_SECOND to the two entry nodes in turn, and count the responses."""
        responses, is_over = Counter(), threading.Event()

        def send():
            began = time.monotonic()
            while not is_over.wait(began + responses.total() / REQUESTS_PER_SECOND - time.monotonic()):
                responses[self.get(responses.total() % 2)] += 1

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield responses
        finally:
            is_over.set()
            sender.join()
            print("responses:", dict(responses))


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with cluster_of(3, home=tmp_path_factory.mktemp("canaries")) as cluster:
        cluster.form(1)
        shop = Shop(cluster)
        for name in ("node1", "node2"):
            shop.cli("node", "update", "--entry", "on", name)
        shop.apply("one")
        cluster.eventually(lambda: shop.get(0) == shop.get(1) == (200, "one"), "both entry nodes serve the name")
        yield shop


@pytest.mark.parametrize("replicas", [1, 3])
def test_canary_release_that_answers_http_500_is_stopped_after_at_most_20_failed_requests(shop, replicas):
    shop.apply("one", "false", replicas=replicas)
    before = shop.tasks()
    assert "1 new task runs beside the old ones for 2:00" in shop.cli(
        "plan", "-f", shop.file("bad", "true", replicas), code=None
    )
    with shop.load() as responses:
        output = shop.apply("bad", "true", replicas=replicas, code=ROLLED_BACK)
    assert "requests with 5xx, compared with 0 of" in output
    assert 0 < responses.total() - responses[200, "one"] <= 20
    assert shop.tasks() == before
    assert "KeyError: 'currency'" in shop.cli("status", code=None)
    assert "started as a canary" in shop.cli("why", "shop_web", code=None)


def test_release_without_a_canary_is_rolled_back_once_its_errors_have_outlasted_the_deadline(shop):
    shop.apply("one", "false", replicas=1)
    with shop.load() as responses:
        shop.cluster.eventually(lambda: responses[200, "one"] >= 40, "the old version has answered")
        path = shop.file("bad", "false", 1, "15s")
        Path(path).write_text(Path(path).read_text().replace("monitor: 2s", "monitor: 5s"))
        output = shop.cli("apply", "-f", path, code=ROLLED_BACK)
    assert "requests with 5xx, compared with 0 of" in " ".join(output.split())
    assert shop.get() == (200, "one")
    shop.apply("one", "false")


def test_canary_of_a_good_release_passes_although_a_shared_database_fails_meanwhile(shop):
    with shop.load() as responses:
        shop.cli("apply", "--detach", "-f", shop.file("two", "{time: 15s}"))
        shop.cluster.eventually(lambda: responses[200, "two"], "the canary answers")
        shop.get(path="/switch", Host="db.test")
        try:
            shop.cluster.eventually(lambda: shop.canary() is None or shop.canary().verdict, "there is a verdict", 60)
        finally:
            shop.get(path="/switch", Host="db.test")
        assert "canary not judged: the old tasks fail too" in shop.apply("two", "{time: 15s}") + shop.cli("why", "shop_web")
    assert responses[503, "two"] >= 20
    assert shop.get() == (200, "two")


def test_canary_release_that_does_not_listen_on_the_port_of_its_http_route_is_stopped(shop):
    before = shop.tasks()
    with shop.load() as responses:
        output = shop.apply("deaf", deadline="15s", code=ROLLED_BACK)
    assert ("listens on 0.0.0.0:8001, but not on 0.0.0.0:8000" in output, "KeyError" in output) == (True, False)
    assert {status for status, _ in responses} == {200}
    assert shop.tasks() == before


def test_canary_that_gets_no_requests_lets_the_update_finish_without_a_verdict(shop):
    assert "converged: canary not judged: 0 requests" in shop.apply("three", "{time: 2s}")


@pytest.mark.parametrize(("release", "command", "served"), [("four", "rollback", "three"), ("five", "resume", "five")])
def test_canary_header_routes_requests_to_a_paused_canary_until_a_user_resumes_or_rolls_back(shop, release, command, served):
    shop.apply("three", "false")
    with shop.load():
        output = shop.cli("apply", "--timeout", "15s", "-f", shop.file(release, "{time: 8s, then: wait}"), code=TIMED_OUT)
        shop.cluster.eventually(lambda: shop.canary().phase == "waiting", "the canary waits")
    assert "timed out" in output
    status = shop.cli("status", code=None)
    assert ("run `stackd service resume shop_web` to continue" in status, "degraded" in status) == (True, False)
    assert {shop.get(entry % 2, **{"X-Stackd-Canary": "1"}) for entry in range(10)} == {(200, release)}
    assert {shop.get() for _ in range(12)} == {(200, release), (200, "three")}
    shop.cli("service", "ps", "shop_web")
    shop.cli("service", command, "shop_web")
    shop.cluster.eventually(lambda: {shop.get() for _ in range(12)} == {(200, served)}, "one release is left", 60)
    assert shop.get(**{"X-Stackd-Canary": "1"}) == (200, served)
