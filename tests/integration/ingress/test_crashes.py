"""What a real HAProxy does with the requests of a task that crashes, is stopped, or can't be reached."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPResponse

import pytest
from msgspec.structs import replace

from stackd.base.ids import TaskId
from stackd.ingress import haproxy_config, haproxy_runtime
from stackd.ingress.desired_state import IngressRoute, RouteBackend
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.integration.ingress.connections_support import until
from tests.support.servers.ingress_proxy import EchoHandler, ProxyUnderTest, TaskServer, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

FIRST, SIBLING, NEXT = (RouteBackend(task=TaskId(f"task{number}"), address=f"127.0.2.{number}") for number in (1, 2, 3))

CURL = ("-sk", "--noproxy", "*", "--connect-to", "::127.0.0.1:", "-m", "30", "-o", "/dev/null")

PROTOCOLS = pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])


class HoldingHandler(EchoHandler):
    """Never answers `/held`."""

    def do_GET(self) -> None:
        if self.path != "/held":
            super().do_GET()
            return
        self.server.requests.append(self.path)
        self.close_connection = True
        self.rfile.read()

    do_POST = do_GET


def end(task: TaskServer) -> None:
    """Close a task's listener and connections, as the end of its process does."""
    task.shutdown()
    task.socket.close()
    for connection in list(task.open_connections):
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def site(*tasks: RouteBackend, secure: bool = True) -> IngressRoute:
    return a_route("a.test", servers=tasks, waits=not tasks, secure=secure)


@pytest.fixture
def proxy(tmp_path, monkeypatch) -> Iterator[ProxyUnderTest]:
    monkeypatch.setattr(haproxy_config, "WAIT_SECONDS", 300)  # so that no wait ends by itself
    with ingress_proxy(tmp_path) as proxy:
        yield proxy


@pytest.fixture
def clients() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as pool:
        yield pool


def until_waiting(proxy: ProxyUnderTest, number: int) -> None:
    runtime = HaproxyRuntime(proxy.folder)
    until(lambda: f"\nwait,FRONTEND,,,{number}," in runtime._send("show stat -1 1 -1"))


def until_dropped(proxy: ProxyUnderTest) -> None:
    """Wait until HAProxy has tried a request again."""
    runtime = HaproxyRuntime(proxy.folder)
    until(
        lambda: any(
            row.split(",")[15] not in ("", "0", "wretr") for row in runtime._send("show stat -1 4 -1").split("\n") if row
        )
    )


@PROTOCOLS
@pytest.mark.parametrize(("is_prompt", "is_reused"), [(True, True), (True, False), (False, True)])
def test_request_in_a_crashed_task_gets_502_and_never_reaches_the_replacement(
    proxy, clients, protocol, is_prompt, is_reused
) -> None:
    crashing, replacement = proxy.start_task(FIRST.address, handler=HoldingHandler), proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    page = (*CURL, protocol, "https://a.test/", "--next") if is_reused else ()
    command = [*proxy.enter, "curl", *page, *CURL, protocol, "-w", "%{http_code}", "https://a.test/held"]
    answer = clients.submit(subprocess.check_output, command, text=True)
    until(lambda: "/held" in crashing.requests)
    end(crashing)
    until_dropped(proxy)
    proxy.serve(site(NEXT) if is_prompt else site())
    assert answer.result() == "502"
    proxy.serve(site(NEXT))
    assert (proxy.get("a.test/").status, replacement.requests) == (200, ["/"])


def test_request_in_a_crashed_task_is_tried_on_one_other_replica(proxy, clients) -> None:
    tasks = [proxy.start_task(task.address, handler=HoldingHandler) for task in (FIRST, SIBLING)]
    replacement = proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    answer = clients.submit(proxy.get, "a.test/held")
    until(lambda: tasks[0].requests)
    proxy.serve(site(FIRST, SIBLING))
    end(tasks[0])
    until(lambda: tasks[1].requests)
    proxy.serve(site(SIBLING, NEXT))
    end(tasks[1])
    assert (answer.result().status, replacement.requests) == (502, [])
    until(lambda: proxy.reconciler.traffic.has_errors)


def test_request_that_two_new_tasks_drop_is_answered_by_an_old_one(proxy, clients) -> None:
    tasks = [proxy.start_task(task.address, handler=HoldingHandler) for task in (FIRST, SIBLING)]
    old = proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    answer = clients.submit(proxy.get, "a.test/held")
    until(lambda: tasks[0].requests)
    proxy.serve(site(FIRST, SIBLING))
    end(tasks[0])
    until(lambda: tasks[1].requests)
    proxy.serve(site(FIRST, SIBLING, replace(NEXT, is_outdated=True)))
    end(tasks[1])
    assert (answer.result().status, old.requests) == (200, ["/held"])


def test_request_outlasts_a_release_that_stops_each_replica_first(proxy, clients) -> None:
    tasks = [proxy.start_task(task.address, handler=HoldingHandler) for task in (FIRST, SIBLING)]
    successor = proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    answer = clients.submit(proxy.get, "a.test/held")
    until(lambda: tasks[0].requests)
    proxy.serve(site(FIRST, SIBLING))
    proxy.serve(site(SIBLING))
    end(tasks[0])
    until(lambda: tasks[1].requests)
    proxy.serve(site())
    end(tasks[1])
    until_waiting(proxy, 1)
    proxy.serve(site(NEXT))
    assert (answer.result().status, successor.requests) == (200, ["/held"])


def test_request_outlasts_a_task_that_takes_long_to_stop(proxy, clients, monkeypatch) -> None:
    monkeypatch.setattr(haproxy_runtime, "GRACE_SECONDS", 0)
    old, successor = proxy.start_task(FIRST.address, handler=HoldingHandler), proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    answer = clients.submit(proxy.get, "a.test/held")
    until(lambda: old.requests)
    for _ in range(3):
        proxy.serve(site())
    end(old)
    until_waiting(proxy, 1)
    proxy.serve(site(NEXT))
    assert (answer.result().status, successor.requests) == (200, ["/held"])


@PROTOCOLS
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_refused_request_is_delivered_only_if_its_client_stays(proxy, clients, protocol, method) -> None:
    crashed, replacement = proxy.start_task(FIRST.address), proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST))
    end(crashed)
    (body := proxy.folder / "body").write_bytes(bytes(900_000))
    staying = clients.submit(proxy.get, "a.test/stays", protocol, "-H", "Expect:", "--data-binary", f"@{body}")
    command = [*proxy.enter, "curl", *CURL, protocol, "-X", method, "https://a.test/gone"]
    with subprocess.Popen(command) as leaving:
        until_waiting(proxy, 2)
        proxy.serve(site())
        leaving.kill()
    until_waiting(proxy, 1)
    proxy.serve(site(NEXT))
    assert (staying.result().status, replacement.requests) == (200, ["/stays"])


def test_post_on_a_used_connection_stops_waiting_when_its_client_leaves(proxy) -> None:
    crashing, replacement = proxy.start_task(FIRST.address), proxy.start_task(NEXT.address)
    proxy.serve(site(FIRST, secure=False))
    with proxy.inside(lambda: socket.create_connection(("127.0.0.1", 80), 30)) as client:
        fetch_page(client)
        end(crashing)
        client.sendall(b"POST /gone HTTP/1.1\r\nHost: a.test\r\nContent-Length: 0\r\n\r\n")
        until_waiting(proxy, 1)
        proxy.serve(site(secure=False))
    proxy.serve(site(NEXT, secure=False))
    until_waiting(proxy, 0)
    assert (proxy.get("http://a.test/").status, replacement.requests) == (200, ["/"])


def fetch_page(client: socket.socket) -> None:
    client.sendall(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
    with HTTPResponse(client) as response:
        response.begin()
        response.read()


@pytest.mark.parametrize("method", [b"GET", b"POST"])
def test_client_that_half_closes_a_used_connection_is_answered_although_a_replica_has_crashed(proxy, method) -> None:
    crashing, sibling = proxy.start_task(FIRST.address), proxy.start_task(SIBLING.address)
    proxy.serve(site(FIRST, secure=False))
    with proxy.inside(lambda: socket.create_connection(("127.0.0.1", 80), 30)) as client:
        fetch_page(client)
        proxy.serve(site(FIRST, SIBLING, secure=False))
        end(crashing)
        client.sendall(b"%b /sleep/0.3 HTTP/1.1\r\nHost: a.test\r\nContent-Length: 0\r\n\r\n" % method)
        client.shutdown(socket.SHUT_WR)
        assert (client.recv(100).split()[1], sibling.requests) == (b"200", ["/sleep/0.3"])
