"""While a route has two versions, the new one gets the pages, and a page of either gets its assets."""

import json
import subprocess

import pytest
from msgspec.structs import replace

from stackd.ingress import haproxy_runtime, reconciler
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.traffic import parse_server_counters
from stackd.spec.routing.rules import Rules
from tests.integration.ingress.versions_support import NEW, OLD, OTHER_OLD, SUCCESSOR, UNPROVEN, Site
from tests.support.servers.ingress_proxy import a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

NOBODY = "127.0.2.9"


@pytest.fixture
def site(tmp_path):
    with ingress_proxy(tmp_path) as proxy:
        yield Site(proxy)


@pytest.mark.parametrize("has_lua", [True, False])
def test_successor_gets_all_pages_and_both_versions_keep_their_assets(site, monkeypatch, has_lua):
    monkeypatch.setattr(reconciler, "supports_lua", lambda _: has_lua)
    site.serve(OLD)
    site.serve(OLD, UNPROVEN)
    assert site.request("/") == site.request("/", "POST") == site.request("/new.js") == {"new"}
    assert site.request("/old.js") == site.request("/old.CSS?v=1") == {"old"}
    assert site.request("/old.js", "HEAD") == {""}
    site.serve(NEW)
    assert site.request("/old.png") == {404}
    assert site.asked("/old.png") == {"new": 20}


def test_no_request_reaches_the_old_task_between_the_commands_that_remove_it(site, monkeypatch):
    site.serve(OLD, SUCCESSOR)
    run_commands, answers = HaproxyRuntime._run_commands, []

    def run_one_by_one(runtime, commands):
        for command in commands:
            assert not run_commands(runtime, [command])
            answers.append(site.request("/", times=4) | site.request("/new.js", times=4))
        return ""

    monkeypatch.setattr(HaproxyRuntime, "_run_commands", run_one_by_one)
    site.serve(NEW)
    assert set().union(*answers) == {"new"}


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


def test_first_try_keeps_its_error_and_second_try_asks_no_unhealthy_task(site):
    site.serve(OLD, SUCCESSOR)
    assert site.request("/old-error-new.js") == {500}
    site.serve(replace(OLD, is_failing=True), SUCCESSOR)
    assert site.request("/old.js") == {404}
    assert site.asked("/old.js") == {"new": 20}


@pytest.mark.parametrize("verdict", ["drop", "reject with tcp reset"])
def test_asset_comes_from_another_node_if_the_task_of_its_second_try_is_unreachable(site, verdict):
    rules = f"table ip t {{ chain c {{ type filter hook input priority 0; ip daddr {NOBODY} tcp dport 9000 {verdict}; }}; }}"
    subprocess.run([*site.proxy.enter, "nft", rules], check=True)
    lost = [replace(OLD, task=name, address=NOBODY, node="dead") for name in ("lost", "neighbour")]
    site.serve(*lost, OLD, NEW)
    for name in ("lost", "neighbour", "old"):  # leave the first try to the new version
        HaproxyRuntime(site.proxy.folder)._send(f"set server b0/{name}.9000 weight 0")
    assert site.request("/old.js", times=1) == {"old"}
    assert site.asked("/old.js") == {"new": 1, "old": 1}


def test_spare_task_is_not_asked_after_a_second_try_that_has_connected(site):
    site.serve(OLD, OTHER_OLD, NEW)
    assert site.request("/none.js") == {404}
    assert site.asked("/none.js").total() == 40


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
    site.crash("new")
    assert site.request(path, method) == {"old"}


@pytest.mark.parametrize("successor", [SUCCESSOR, UNPROVEN], ids=["checked", "unproven"])
def test_only_one_request_waits_for_a_successor_that_is_unreachable(site, successor):
    rules = f"table ip t {{ chain c {{ type filter hook input priority 0; ip daddr {NEW.address} drop; }}; }}"
    subprocess.run([*site.proxy.enter, "nft", rules], check=True)
    site.serve(OLD, successor)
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
