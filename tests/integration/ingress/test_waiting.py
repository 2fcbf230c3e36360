"""Requests wait in a real HAProxy while their route's only task is replaced."""

from __future__ import annotations

import socket
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.base.ids import TaskId
from stackd.ingress import haproxy_config, reconciler
from stackd.ingress.desired_state import AuthService, IngressRoute, RouteBackend
from stackd.ingress.haproxy_process import MAX_LOG_BYTES
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.spec.routing.rules import BasicAuth, ForwardAuth, RateLimit, Rules
from tests.integration.ingress.connections_support import until
from tests.integration.ingress.rules_support import AUTH, AUTHELIA, USERS
from tests.support.needs import FAKETIME
from tests.support.servers.ingress_proxy import AUTH_PORT, SESSION, TASK, ProxyUnderTest, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

CRASHED = RouteBackend(task=TaskId("crashed"), address="127.0.1.9")


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[ProxyUnderTest]:
    with ingress_proxy(tmp_path) as proxy:
        yield proxy


@pytest.fixture
def clients() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool


def waiting(name: str = "a.test", rules: Rules | None = None, **fields: object) -> IngressRoute:
    return a_route(name, rules, servers=(), waits=True, **fields)


def until_waiting(proxy: ProxyUnderTest, number: int) -> None:
    runtime = HaproxyRuntime(proxy.folder)
    until(lambda: f"\nwait,FRONTEND,,,{number}," in runtime._send("show stat -1 1 -1"))


def test_waiting_requests_reach_the_next_task_once_and_unchanged_even_on_another_port(proxy, clients) -> None:
    (body := proxy.folder / "body").write_bytes(bytes(900_000))
    proxy.serve(waiting(port=1))
    ways = [(version, *data) for version in ("--http1.1", "--http2") for data in ((), ("--data-binary", f"@{body}"))]
    answers = [clients.submit(proxy.get, "a.test/x?y", *way) for way in ways]
    until_waiting(proxy, 4)
    proxy.serve(a_route("a.test"))
    seen = [answer.result().seen for answer in answers]
    assert proxy.task.requests == ["/x?y"] * 4
    assert seen == [proxy.get("a.test/x?y", *way).seen for way in ways]


def test_request_is_not_delivered_after_its_client_has_gone(proxy, clients) -> None:
    proxy.serve(waiting())
    bodies = ((), ("-d", "x"), ("-d", "x" * 120_000))
    ways = [(version, *body) for version in ("--http1.1", "--http2") for body in bodies]
    assert {one.status for one in clients.map(lambda way: proxy.get("a.test/gone", "-m", "1", *way), ways)} == {0}
    proxy.serve(a_route("a.test"))
    until_waiting(proxy, 0)
    assert (proxy.get("a.test/").status, proxy.task.requests) == (200, ["/"])


def test_only_requests_whose_clients_stay_are_delivered_of_those_that_arrive_together(proxy) -> None:
    proxy.serve(waiting(secure=False))
    runtime = HaproxyRuntime(proxy.folder)
    with ExitStack() as stack:
        sockets = proxy.inside(
            lambda: [stack.enter_context(socket.create_connection(("127.0.0.1", 80), 30)) for _ in range(40)]
        )
        for client, path in zip(sockets, [b"/stays", b"/gone"] * 20, strict=True):
            client.sendall(b"POST %b HTTP/1.1\r\nHost: a.test\r\nContent-Length: 70000\r\n\r\n%b" % (path, bytes(70_000)))
        until_waiting(proxy, 40)
        for client in sockets[1::2]:
            client.close()
        until(lambda: "\nwaiting,BACKEND,0,0,20," in runtime._send("show stat waiting 2 -1"))
        proxy.serve(a_route("a.test", secure=False))
        until_waiting(proxy, 0)
    assert proxy.task.requests == ["/stays"] * 20


def send_and_half_close(proxy: ProxyUnderTest, url: str, header: str = "Accept: */*", method: str = "GET") -> int:
    """Send a request and the end of the stream in one segment, and return the response's status."""
    host, _, path = url.partition("/")
    with proxy.inside(lambda: socket.create_connection(("127.0.0.1", 80), 30)) as client:
        client.sendall(f"{method} /{path} HTTP/1.0\r\nHost: {host}\r\n{header}\r\n\r\n".encode(), socket.MSG_MORE)
        client.shutdown(socket.SHUT_WR)
        return int(client.recv(100).split()[1])


def test_request_that_does_not_wait_is_answered_although_its_client_has_finished_sending(proxy) -> None:
    proxy.serve(a_route("a.test", secure=False))
    assert send_and_half_close(proxy, "a.test/sleep/0.1") == 200
    assert send_and_half_close(proxy, "a.test/sleep/0.1", "Content-Length: 0", "POST") == 200


@pytest.mark.parametrize("kind", ["service", "hash"])
def test_client_that_has_finished_sending_is_authenticated_like_any_other(proxy, kind) -> None:
    if kind == "service":
        rules, right, wrong, refusal = AUTHELIA, f"Cookie: {SESSION}", ["Cookie: none"] * 2, 302
    else:
        right, *wrong = (f"Authorization: Basic {b64encode(b'bob:' + one).decode()}" for one in (b"hashed", b"a", b"b"))
        rules, refusal = USERS, 401
    rules = replace(rules, add_prefix="/x", rate_limit=RateLimit(per_second=0.001, burst=2))
    proxy.serve(a_route("a.test", secure=False), a_route("a.test/admin", rules, auth=AUTH, secure=False))
    assert [send_and_half_close(proxy, "a.test/admin", one) for one in (wrong[0], right, right)] == [refusal, 200, 429]
    assert send_and_half_close(proxy, "a.test/admin/../y", wrong[1]) == refusal
    assert proxy.task.requests == ["/x/admin"]


def test_authenticated_request_is_not_delivered_after_its_client_has_gone(proxy) -> None:
    proxy.serve(waiting(rules=AUTHELIA, auth=AUTH, secure=False))
    assert send_and_half_close(proxy, "a.test/", f"Cookie: {SESSION}") != 200
    proxy.serve(a_route("a.test"))
    until_waiting(proxy, 0)
    assert proxy.task.requests == []


def test_log_of_the_proxy_is_rotated_while_it_runs(proxy, monkeypatch) -> None:
    monkeypatch.setattr(reconciler, "CHECK_INTERVAL_SECONDS", 0.1)
    proxy.serve(a_route("a.test"))
    (log := proxy.folder / "log").write_bytes(bytes(MAX_LOG_BYTES + 1))
    until(lambda: log.stat().st_size < MAX_LOG_BYTES)
    proxy.serve(a_route("a.test", servers=(CRASHED,)))
    until(lambda: b"crashed" in log.read_bytes())
    assert log.stat().st_size < MAX_LOG_BYTES


def test_request_waits_if_the_task_has_crashed_before_the_managers_know(proxy, clients) -> None:
    proxy.serve(a_route("b.test", service="other"))
    proxy.serve(a_route("a.test", servers=(CRASHED,)))
    answer = clients.submit(proxy.get, "a.test/", "-d", "x")
    until_waiting(proxy, 1)
    proxy.serve(waiting())
    proxy.serve(a_route("a.test"))
    assert (answer.result().status, proxy.task.requests) == (200, ["/"])


@pytest.mark.long
def test_task_that_stays_unreachable_is_waited_for_only_at_first(proxy) -> None:
    proxy.serve(a_route("a.test", servers=(CRASHED,)))
    assert [proxy.get("a.test/", "-m", seconds).status for seconds in ("20", "3")] == [503, 503]


def test_websocket_that_has_waited_carries_data(proxy) -> None:
    proxy.serve(waiting(secure=False))
    upgrade = b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-"
    with (
        proxy.inside(lambda: socket.create_server((TASK.address, 9100))) as listener,
        proxy.inside(lambda: socket.create_connection(("127.0.0.1", 80), 30)) as client,
    ):
        client.sendall(b"GET / HTTP/1.1\r\nHost: a.test\r\n%bKey: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n" % upgrade)
        until_waiting(proxy, 1)
        proxy.serve(a_route("a.test", port=9100, secure=False))
        while not (task := listener.accept()[0]).recv(4096):  # a health check
            task.close()
        with task:
            task.sendall(b"HTTP/1.1 101 Switching\r\n%bAccept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n" % upgrade)
            assert b" 101 " in client.recv(4096)
            client.sendall(b"frame")
            assert task.recv(99) == b"frame"


def test_access_is_checked_before_the_wait_and_a_failed_service_ends_it(proxy, clients) -> None:
    proxy.serve(waiting(), waiting("a.test/admin", Rules(basic_auth=BasicAuth())))
    assert [proxy.get(f"a.test{path}", "-m", "10").status for path in ("/admin", "//admin")] == [401, 401]
    answer = clients.submit(proxy.get, "a.test/", "-m", "20")
    until_waiting(proxy, 1)
    proxy.serve(a_route("a.test", servers=()))
    assert (answer.result().status, proxy.get("a.test/", "-m", "10").status) == (503, 503)


def test_requests_wait_for_their_authentication_service(proxy, clients) -> None:
    rules = Rules(forward_auth=ForwardAuth(url=f"http://auth:{AUTH_PORT}/check"))
    proxy.serve(a_route("a.test", rules, auth=AuthService(service="auth", port=AUTH_PORT, waits=True)))
    answers = [clients.submit(proxy.get, "a.test/", Cookie=cookie) for cookie in (SESSION, "none")]
    until_waiting(proxy, 2)
    proxy.serve(a_route("a.test", rules, auth=AuthService(service="auth", port=AUTH_PORT, servers=(TASK,))))
    assert [answer.result().status for answer in answers] == [200, 302]


def test_waiting_is_bounded_for_each_route_and_in_all_and_other_routes_are_served(proxy, clients, monkeypatch) -> None:
    monkeypatch.setattr(haproxy_config, "WAITING_PER_ROUTE", 2)
    monkeypatch.setattr(haproxy_config, "WAITING_IN_ALL", 3)
    monkeypatch.setattr(haproxy_config, "WAIT_SECONDS", 300)
    proxy.serve(waiting(), waiting("b.test"), a_route("c.test", service="other"))
    for _ in range(3):  # the places of clients that have left become free
        until(lambda: proxy.get("a.test/", "-m", "0.3").status == 0)
    answers = []
    for host, number in (("a.test", 2), ("b.test", 1)):
        answers += [clients.submit(proxy.get, f"{host}/", "--retry", "2") for _ in range(number)]
        until_waiting(proxy, len(answers))
        assert [proxy.get(f"{one}/", "-m", "10").status for one in (host, "c.test")] == [503, 200]
    proxy.serve(a_route("a.test"), a_route("b.test"))
    assert [answer.result().status for answer in answers] == [200] * 3


def test_request_gets_503_when_its_time_is_up(proxy, monkeypatch) -> None:
    monkeypatch.setattr(haproxy_config, "WAIT_SECONDS", 1)
    proxy.serve(waiting())
    assert [proxy.get("a.test/", "-m", seconds).status for seconds in ("0.5", "10")] == [0, 503]


@pytest.mark.long
@pytest.mark.needs("faketime")
@pytest.mark.parametrize("step", ["-1h", "+1h"])
def test_wait_keeps_its_length_after_the_clock_was_set(proxy, monkeypatch, step) -> None:
    monkeypatch.setattr(haproxy_config, "WAIT_SECONDS", 2)
    with monkeypatch.context() as patch:
        # HAProxy's own C libraries come first: libfaketime deadlocks with jemalloc, and might load other versions of them.
        patch.setenv("LD_PRELOAD", f"{FAKETIME} libc.so.6 libm.so.6 libdl.so.2 librt.so.1 libpthread.so.0")
        patch.setenv("FAKETIME_TIMESTAMP_FILE", "/clock")  # in the proxy's chroot
        patch.setenv("FAKETIME_NO_CACHE", "1")
        patch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        proxy.serve(waiting(secure=False))
    (proxy.folder / haproxy_config.CHROOT / "clock").write_text(step)
    assert [proxy.get("http://a.test/", "-m", seconds).status for seconds in ("0.5", "10")] == [0, 503]


def test_waiting_request_survives_the_replacement_of_the_proxy(proxy, clients) -> None:
    proxy.serve(waiting())
    answer = clients.submit(proxy.get, "a.test/", "-d", "x")
    until_waiting(proxy, 1)
    proxy.serve(waiting(), header_limit=128 * 1024)
    until_waiting(proxy, 1)
    proxy.serve(a_route("a.test"), header_limit=128 * 1024)
    assert (answer.result().status, proxy.task.requests) == (200, ["/"])
