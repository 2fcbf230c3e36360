"""A request that may change something runs once, and is otherwise treated like any other."""

from __future__ import annotations

import http.client
import json
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from stackd.base.ids import TaskId
from stackd.base.time import SECOND
from stackd.ingress.desired_state import RouteBackend
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.spec.routing.rules import Rules
from tests.integration.ingress.connections_support import until
from tests.support.fakes.ingress_namespace import run_scenario
from tests.support.servers.ingress_proxy import TASK, EchoHandler, ProxyUnderTest, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")
each_protocol = pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])

FAILING_PORT = 9100
ROUNDS = 5


class FailingHandler(EchoHandler):
    """Ends a request at the point that its path names."""

    def do_POST(self) -> None:
        self.server.requests.append(self.path)
        self.close_connection = True
        if self.path == "/unread":
            return
        if self.path == "/too-large":
            self.answer(413, "no", ("Connection", "close"))
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/partial":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
        elif self.path == "/reset":
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.connection.close()

    do_PUT = do_PATCH = do_DELETE = do_POST


@pytest.fixture(scope="module")
def running(tmp_path_factory) -> Iterator[ProxyUnderTest]:
    with ingress_proxy(tmp_path_factory.mktemp("proxy")) as proxy:
        proxy.task = proxy.start_task(TASK.address, FAILING_PORT, FailingHandler)
        (proxy.folder / "body").write_bytes(bytes(3_000_000))
        yield proxy


@pytest.fixture
def proxy(running: ProxyUnderTest) -> ProxyUnderTest:
    running.serve(a_route("a.test", port=FAILING_PORT))
    running.task.requests.clear()
    return running


def send_after_a_page(proxy: ProxyUnderTest, protocol: str, path: str, *options: str) -> list[str]:
    """Load a page and send a request on the same connection, ROUNDS times. Return the statuses of those requests."""
    common = ("-sk", protocol, "--noproxy", "*", "-m", "30", "--connect-to", "::127.0.0.1:", "-o", "/dev/null")
    page = (*common, "https://a.test/")
    request = (*common, "-w", "%{http_code} ", "-H", "Expect:", *options, f"https://a.test{path}")
    rounds = ["--next", *page, "--next", *request] * ROUNDS
    return subprocess.run([*proxy.enter, "curl", *rounds[1:]], capture_output=True, text=True, check=False).stdout.split()


@each_protocol
@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
@pytest.mark.parametrize("path", ["/closed", "/reset"])
def test_request_that_the_task_does_not_answer_gets_502_and_runs_once(proxy, protocol, method, path) -> None:
    assert send_after_a_page(proxy, protocol, path, "-X", method, "-d", "order=1") == ["502"] * ROUNDS
    assert proxy.task.requests.count(path) == ROUNDS


@each_protocol
@pytest.mark.parametrize("path", ["/closed", "/reset"])
def test_first_request_of_a_connection_gets_502_and_runs_once(proxy, protocol, path) -> None:
    assert proxy.get(f"a.test{path}", protocol, "-d", "order=1").status == 502
    assert proxy.task.requests == [path]


def test_request_runs_once_on_a_task_that_was_added_to_the_running_proxy(proxy) -> None:
    proxy.serve(a_route("a.test", service="later", port=FAILING_PORT))
    assert send_after_a_page(proxy, "--http2", "/closed", "-d", "order=1") == ["502"] * ROUNDS
    assert proxy.task.requests.count("/closed") == ROUNDS


@each_protocol
@pytest.mark.parametrize("path", ["/closed", "/unread", "/partial", "/too-large"])
def test_upload_runs_once_wherever_the_task_ends_it(proxy, protocol, path) -> None:
    if path == "/unread" and HaproxyRuntime(proxy.folder).info()["Version"].startswith("2."):
        pytest.xfail("HAProxy 2.6 answers nothing if it can't write the rest of a request, and curl then sends it again")
    send_after_a_page(proxy, protocol, path, "--data-binary", f"@{proxy.folder}/body")
    assert proxy.task.requests.count(path) == ROUNDS


@each_protocol
def test_task_and_client_see_the_same_headers_as_with_a_safe_method(proxy, protocol) -> None:
    proxy.serve(a_route("a.test", Rules(compress=True, headers=(("X-Added", "1"),))))
    options = (protocol, "--compressed", "-d", "x", "-b", f"a=1; b={'x' * 30_000}")
    safe, unsafe = (proxy.get("a.test/cookies", *options, "-X", method) for method in ("GET", "POST"))
    assert unsafe.seen == safe.seen
    assert unsafe.headers | {"date": []} == safe.headers | {"date": []}


@each_protocol
def test_route_keeps_its_timeout(proxy, protocol) -> None:
    proxy.serve(a_route("a.test", Rules(timeout_ns=SECOND // 10)))
    assert proxy.get("a.test/sleep/5", protocol, "-d", "x").status == 504


@each_protocol
def test_canary_header_chooses_the_task_and_the_access_log_names_it(proxy, protocol) -> None:
    canary = RouteBackend(task=TaskId("new"), address=TASK.address, is_canary=True)
    proxy.serve(a_route("a.test", servers=(TASK, canary)), access_log=True)
    log = proxy.folder / "access.log"
    before = log.read_text().count("\n")
    for _ in range(3):
        proxy.get("a.test/", protocol, "-d", "x", X_Stackd_Canary="1")
    until(lambda: log.read_text().count("\n") == before + 3)
    assert [json.loads(line)["task"] for line in log.read_text().splitlines()[before:]] == ["new"] * 3


@pytest.mark.parametrize("has_lua", [True, False])
def test_request_to_a_replaced_proxy_reaches_its_own_service(tmp_path, monkeypatch, has_lua) -> None:
    monkeypatch.setattr("stackd.ingress.reconciler.supports_lua", lambda _program: has_lua)
    own = a_route("b.test", secure=False)
    other = a_route("a.test", service="other", port=FAILING_PORT, secure=False)
    with ingress_proxy(tmp_path) as proxy, closing(http.client.HTTPConnection("127.0.0.1", timeout=30)) as client:
        proxy.start_task(TASK.address, FAILING_PORT)
        proxy.serve(own)
        proxy.inside(lambda: client.request("POST", "/before", "x", {"Host": "b.test"}))
        client.getresponse().read()
        client.auto_open = False
        proxy.serve(other, own, header_limit=128 * 1024)  # the new process gives the first backend to the other service
        client.request("POST", "/after", "x", {"Host": "b.test"})
        assert client.getresponse().status == 200
        assert proxy.task.requests == ["/before", "/after"]


def test_grpc_calls_keep_their_status_streams_and_cancellation(tmp_path) -> None:
    seen = run_scenario(Path(__file__).with_name("grpc_scenario.py"), tmp_path)
    results = ["a b OK", "NOT_FOUND no such order", "a NOT_FOUND no such order"]
    assert "502" in seen.pop("crash"), "a repeated call would have found no task, and got 503"
    assert seen == {
        "held": results,
        "direct": results,
        "dialogue": "NOT_FOUND no such order",
        "cancel while sending": "cancelled",
        "cancel after sending": "cancelled",
    }
