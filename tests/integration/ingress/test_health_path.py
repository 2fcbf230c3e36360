"""The health path of a real HAProxy, with its checker. `test_keepalived.py` has it on real nodes."""

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from stackd.agent.entry_health.process import direct_checker
from stackd.engine.state.values import IngressSettings
from stackd.ingress.desired_state import HealthPlan, NodeIngress
from stackd.spec.routing.rules import Rules
from tests.support.hosts.dockerd import wait_until
from tests.support.servers.ingress_proxy import a_route, certificate_for, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

PEER = "127.0.3.1"
"""An address at which the proxy itself answers, in place of another node's."""

ROUTE = a_route("a.test", Rules(allow=(("127.0.0.1/32",),)))


@pytest.fixture
def proxy(tmp_path):
    with ingress_proxy(tmp_path) as proxy:
        yield proxy
    wait_until(lambda: not checkers(proxy), 30, "the checker outlives the proxy")


def serve(proxy, **plan):
    settings = IngressSettings(health_path="/up")
    chains = (certificate_for(ROUTE.host),)
    proxy.reconciler.submit(
        NodeIngress(ports=(80, 443), sites=(ROUTE,), chains=chains, settings=settings, health=HealthPlan(**plan))
    )
    proxy.reconciler.barrier().result(60)
    assert not proxy.reconciler.warning


def until_answer(proxy, status, text):
    wait_until(lambda: proxy.get("http://any.test/up")[::2] == (status, f"{text}\n"), 30, f"the path doesn't say {text}")


def checkers(proxy):
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if f"entry_health/__main__.py\0{proxy.folder}\0".encode() in path.read_bytes():
                found.append(int(path.parent.name))
    return found


def test_path_precedes_redirects_and_rules_and_leaves_nothing_once_it_is_off(proxy):
    serve(proxy)
    for url in ("http://a.test/up", "https://a.test/up?now"):
        status, headers, body = proxy.get(url, source="127.0.0.2")
        assert (status, headers["cache-control"], body) == (200, ["no-store"], "ok\n")
    assert proxy.get("a.test/up/more", source="127.0.0.2").status == 403

    proxy.serve(ROUTE)
    wait_until(lambda: not checkers(proxy), 30, "the checker still runs")
    wait_until(lambda: proxy.get("a.test/up").body != "ok\n", 30, "the proxy still answers")
    assert proxy.get("a.test/up").seen["path"] == "/up"


def test_killed_checker_is_replaced_and_follows_the_peers_without_a_daemon(proxy):
    serve(proxy)
    (checker,) = checkers(proxy)
    os.kill(checker, signal.SIGKILL)
    serve(proxy, endpoints=(PEER,), active_proxies=(PEER,))
    until_answer(proxy, 503, "drained")
    proxy.reconciler.close()

    rules = f"table ip cut {{ chain c {{ type filter hook input priority 0; ip daddr {PEER} drop; }}; }}"
    subprocess.run([*proxy.enter, "nft", rules], check=True)
    until_answer(proxy, 503, "cut off")
    assert proxy.get("a.test/").status == 200

    # A refusal shows that the peer's host is there, but its proxy doesn't serve.
    subprocess.run([*proxy.enter, "nft", "insert rule ip cut c tcp dport 9 reject with tcp reset"], check=True)
    until_answer(proxy, 200, "ok")


def test_path_fails_while_the_node_is_an_excluded_manager_even_if_it_needs_no_other(proxy, tmp_path):
    serve(proxy)
    proxy.reconciler.close()
    exclusion = tmp_path / "excluded"
    direct_checker(proxy.folder, HealthPlan(), exclusion)
    until_answer(proxy, 200, "ok")
    exclusion.touch()
    until_answer(proxy, 503, "cut off")
    exclusion.unlink()
    until_answer(proxy, 200, "ok")
