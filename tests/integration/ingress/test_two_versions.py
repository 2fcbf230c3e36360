"""A real HAProxy in front of two versions, each of which has only its own assets."""

import json
import subprocess
from collections import Counter
from http.client import HTTPConnection

import pytest
from msgspec.structs import replace

from stackd.ingress import haproxy_runtime, reconciler
from stackd.ingress.desired_state import RouteBackend
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.traffic import parse_server_counters
from stackd.spec.routing.rules import Rules
from tests.support.servers.ingress_proxy import EchoHandler, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

OLD = RouteBackend(task="old", address="127.0.2.1", is_outdated=True)
OTHER_OLD = RouteBackend(task="other", address="127.0.2.2", is_outdated=True)
NEW = RouteBackend(task="new", address="127.0.2.3")
SUCCESSOR = replace(NEW, relieves=OLD.task)
NOBODY = "127.0.2.9"


class VersionHandler(EchoHandler):
    """Serves `/` and the paths that begin with its version, and fails at those that name it after `drop-` or `error-`."""

    def do_GET(self):
        version = "new" if self.server.server_address[0] == NEW.address else "old"
        self.server.requests.append(self.path)
        if f"drop-{version}" in self.path:
            self.close_connection = True
        elif f"error-{version}" in self.path:
            self.answer(500, "")
        elif self.path == "/" or self.path.startswith(f"/{version}"):
            self.answer(200, "" if self.command == "HEAD" else version)
        else:
            self.answer(404, "")

    do_HEAD = do_POST = do_GET


class Site:
    def __init__(self, proxy):
        self.proxy = proxy
        self.tasks = {task.task: proxy.start_task(task.address, handler=VersionHandler) for task in (OLD, OTHER_OLD, NEW)}

    def serve(self, *tasks, rules=None, **settings):
        self.proxy.serve(a_route("a.test", rules, servers=tasks, secure=False), **settings)

    def request(self, path, method="GET", times=20, headers=()):
        """Repeat a request on one connection, and return the distinct answers."""
        link = HTTPConnection("127.0.0.1", timeout=30)
        self.proxy.inside(link.connect)
        answers = set()
        for _ in range(times):
            link.request(method, path, headers={"Host": "a.test", **dict(headers)})
            response = link.getresponse()
            assert not [name for name in response.headers if "stackd" in name.lower()]
            body = response.read().decode()
            answers.add(body if response.status == 200 else response.status)
        link.close()
        return answers

    def asked(self, path):
        return +Counter({name: task.requests.count(path) for name, task in self.tasks.items()})


@pytest.fixture
def site(tmp_path):
    with ingress_proxy(tmp_path) as proxy:
        yield Site(proxy)


@pytest.mark.parametrize("has_lua", [True, False])
def test_successor_gets_all_pages_and_both_versions_keep_their_assets(site, monkeypatch, has_lua):
    monkeypatch.setattr(reconciler, "supports_lua", lambda _: has_lua)
    site.serve(OLD)
    site.serve(OLD, SUCCESSOR)
    assert site.request("/") == site.request("/", "POST") == site.request("/new.js") == {"new"}
    assert site.request("/old.js") == site.request("/old.CSS?v=1") == {"old"}
    assert site.request("/old.js", "HEAD") == {""}
    site.serve(NEW)
    assert site.request("/old.png") == {404}
    assert site.asked("/old.png") == {"new": 20}


def test_other_replicas_keep_their_share_and_find_the_assets_of_the_new_version(site):
    site.serve(OLD, OTHER_OLD, SUCCESSOR)
    site.request("/", times=40)
    assert site.asked("/").keys() == {"other", "new"}
    assert (site.request("/new.js"), site.request("/old.js")) == ({"new"}, {"old"})


def test_only_a_safe_request_for_an_asset_is_repeated_and_only_once(site):
    site.serve(OLD, NEW)
    assert site.request("/none.js") == {404}
    assert site.asked("/none.js") == {"old": 20, "new": 20}
    for method, path in (("GET", "/page"), ("GET", "/page?file=a.js"), ("GET", "/api.json"), ("POST", "/form.js")):
        assert site.request(path, method) == {404}
        assert site.asked(path).total() == 20


def test_second_try_neither_asks_an_unhealthy_task_nor_turns_404_into_an_error(site):
    site.serve(OLD, SUCCESSOR)
    assert site.request("/error-old.js") == site.request("/drop-old.js") == {404}
    assert site.request("/old-error-new.js") == {500}
    site.serve(replace(OLD, is_failing=True), SUCCESSOR)
    assert site.request("/old.js") == {404}
    assert site.asked("/old.js") == {"new": 20}


def test_second_try_of_a_crashed_task_never_reaches_another_route(site):
    crashed = replace(OLD, address=NOBODY)
    neighbour = a_route("b.test", service="neighbour", servers=(OTHER_OLD, replace(NEW, task="next")))
    site.proxy.serve(neighbour)
    site.proxy.serve(a_route("a.test", servers=(crashed, SUCCESSOR), secure=False), neighbour)
    HaproxyRuntime(site.proxy.folder)._send("set server v0/old.9000 health down")
    assert site.request("/old.js") == {404}
    assert site.asked("/old.js") == {"new": 20}


@pytest.mark.parametrize(("method", "path"), [("GET", "/"), ("POST", "/"), ("GET", "/old.js")])
def test_predecessor_answers_when_its_successor_has_exited(site, method, path):
    site.serve(OLD, SUCCESSOR)
    assert site.request("/old-drop-new") == site.request("/old-drop-new.js") == {"old"}
    site.tasks["new"].shutdown()
    site.tasks["new"].socket.close()
    assert site.request(path, method) == {"old"}


def test_only_one_request_waits_for_a_successor_that_is_unreachable(site):
    rules = f"table ip t {{ chain c {{ type filter hook input priority 0; ip daddr {NEW.address} drop; }}; }}"
    subprocess.run([*site.proxy.enter, "nft", rules], check=True)
    site.serve(OLD, SUCCESSOR)
    assert site.request("/", times=4) == {"old"}
    statistics = HaproxyRuntime(site.proxy.folder)._send("show stat b0 2 -1 typed")
    assert [line.rpartition(":")[2] for line in statistics.splitlines() if ".wredis." in line] == ["1"]


def test_canary_keeps_its_share_and_is_judged_only_by_first_tries(site):
    site.serve(OLD, replace(NEW, is_canary=True))
    assert site.request("/new.js") == {"new"}
    judged = parse_server_counters(HaproxyRuntime(site.proxy.folder)._send("show stat b0 4 -1"))
    missed = site.asked("/new.js")["old"]
    assert 0 < missed < 20
    assert judged == {("b0", "old.9000"): (0, 0, missed, 0), ("b0", "new.9000"): (20 - missed, 0, 0, 0)}
    assert site.request("/old.js", headers={"X-Stackd-Canary": "1"}) == {404}


def test_access_rules_apply_to_assets_and_the_log_has_one_line_with_the_task_that_answered(site):
    site.serve(OLD, SUCCESSOR, rules=Rules(allow=(("127.0.0.1/32",),)), access_log=True)
    assert site.request("/old.js", times=1) == {"old"}
    assert site.proxy.get("http://a.test/old.css", source="127.0.0.7").status == 403
    assert not site.asked("/old.css")
    lines = map(json.loads, (site.proxy.folder / "access.log").read_text().splitlines())
    assert [(line["status"], line["task"]) for line in lines if line["path"] == "/old.js"] == [(200, "old")]


def test_proxy_survives_many_releases_whose_servers_are_deleted(site, monkeypatch):
    monkeypatch.setattr(haproxy_runtime, "GRACE_SECONDS", 0)
    runtime = HaproxyRuntime(site.proxy.folder)
    site.serve(OLD)
    pid = runtime.info()["Pid"]
    for number in range(30):
        old = replace(OLD, task=f"old{number}")
        site.serve(old, replace(NEW, task=f"new{number}", relieves=old.task))
        assert site.request("/old.js", times=3) == {"old"}
    assert runtime.info()["Pid"] == pid
