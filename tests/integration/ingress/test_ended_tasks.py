"""The proxy closes the sessions of a task that has ended, and only those."""

import time
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address

import pytest

from stackd.base.ids import TaskId
from stackd.ingress import reconciler
from stackd.ingress.desired_state import RouteBackend
from stackd.ingress.hung_sessions import BusyServer, hung_ports
from stackd.net.kernel.sock_diag import Connection
from tests.integration.ingress.connections_support import until
from tests.support.servers.ingress_proxy import TASK, EchoHandler, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

NEXT = RouteBackend(task=TaskId("two"), address="127.0.1.2")


class PromptHandler(EchoHandler):
    def do_GET(self):
        self.answer(200, "next")


@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("POST", 502)])
def test_request_waits_for_a_stopping_task_but_not_for_an_ended_one(tmp_path, monkeypatch, method, status):
    monkeypatch.setattr(reconciler, "GRACE_SECONDS", 0.1)
    monkeypatch.setattr(reconciler, "CHECK_INTERVAL_SECONDS", 0.1)
    with ThreadPoolExecutor() as pool, ingress_proxy(tmp_path) as proxy:
        successor = proxy.start_task(NEXT.address, handler=PromptHandler)
        proxy.host.tasks = {TASK.task, NEXT.task}
        proxy.serve(a_route("a.test"))
        response = pool.submit(proxy.get, "a.test/sleep/50", "-X", method)
        until(lambda: proxy.task.requests)
        proxy.serve(a_route("a.test", servers=(NEXT,)))
        time.sleep(0.7)
        assert not response.done()
        proxy.host.tasks = {NEXT.task}
        assert response.result(20).status == status
        assert len(successor.requests) == 0 or method == "GET", "only a safe request is sent again"
        assert proxy.get("a.test/").status == 200


@pytest.mark.parametrize(
    ("changes", "expected"),
    [({}, True), ({"unread_bytes": 1}, False), ({"is_established": False}, False), ({"peer": (ip_address("::2"), 80)}, False)],
)
def test_session_that_still_has_a_response_to_pass_on_is_not_hung(changes, expected):
    waiting = Connection(40_000, (ip_address("::1"), 80), True, 0, 0, 0, 0, 0, 0)
    assert bool(hung_ports(BusyServer("b0", "one.80", "[::1]:80"), [waiting._replace(**changes)])) == expected
