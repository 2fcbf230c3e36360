"""The requests that an entry node keeps, from the lines of the real HAProxy."""

from __future__ import annotations

import http.client
import json
import select
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.base.time import MILLISECOND, Duration
from stackd.ingress.desired_state import AuthService, IngressRoute
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.requests.pipe import PIPE_BYTES, open_pipe
from stackd.ingress.requests.records import PER_MINUTE, GapCause, KeptRequest, NodeRequests, RequestFilter, Selector
from stackd.spec.routing.rules import ForwardAuth, Rules
from tests.integration.ingress.connections_support import until
from tests.support.servers.ingress_proxy import TASK, ProxyUnderTest, a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

WEB = replace(TASK, name="shop_web.1", release=7)
NO_ANSWER = "the task closed the connection without a valid answer"


def shop(name: str = "shop.test", **fields: Any) -> IngressRoute:
    return a_route(name, **{"stack": "shop", "service": "shop_web", "servers": (WEB,), "secure": False} | fields)


BLOG = shop("blog.test", stack="blog", service="blog_web")


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[ProxyUnderTest]:
    with ingress_proxy(tmp_path) as proxy:
        yield proxy


def search(proxy: ProxyUnderTest, **filters: Any) -> NodeRequests:
    return proxy.requests.search(RequestFilter(**{"limit": 5000, "with_unrouted": True} | filters))


def kept(proxy: ProxyUnderTest, count: int, **filters: Any) -> tuple[KeptRequest, ...]:
    until(lambda: len(search(proxy, **filters).requests) >= count)  # HAProxy writes the line after the answer
    return search(proxy, **filters).requests


def send(proxy: ProxyUnderTest, host: str, *requests: str) -> list[http.client.HTTPResponse]:
    """Send requests such as "GET /" on one connection."""
    connection = http.client.HTTPConnection("127.0.0.1", timeout=30)
    responses = []

    def run() -> None:
        for request in requests:
            connection.request(*request.split(), headers={"Host": host})
            responses.append(connection.getresponse())
            responses[-1].read()

    proxy.inside(run)
    connection.close()
    return responses


def test_failed_and_slow_requests_are_kept_with_their_task_and_without_query_or_headers(proxy: ProxyUnderTest) -> None:
    proxy.serve(shop())
    for url in ("shop.test/", "shop.test/status/404", "unknown.test/", "shop.test/sleep/1.05"):
        proxy.get(f"http://{url}")
    proxy.get("http://shop.test/pay?secret=/status/500", source="127.0.0.9", Cookie="secret", Referer="secret")

    slow, failed = kept(proxy, 2)
    assert (slow.path, slow.status, slow.reason) == ("/sleep/1.05", 200, "")
    assert 1050 <= slow.wait_ms <= slow.total_ms
    assert (failed.method, failed.host, failed.path, failed.status, failed.reason) == ("GET", "shop.test", "/pay", 500, "")
    assert (failed.stack, failed.task, failed.release, failed.client) == ("shop", "shop_web.1", 7, "127.0.0.9")
    assert not any(b"secret" in path.read_bytes() for path in (proxy.folder / "requests").rglob("*.jsonl"))
    assert (proxy.folder / "access.log").read_text() == ""


def test_proxy_writes_no_line_for_a_quick_answer_of_a_task(proxy: ProxyUnderTest) -> None:
    proxy.serve(shop())
    proxy.stop_daemon()
    send(proxy, "shop.test", "GET /", "POST /", "GET /status/404", "GET /status/500")

    with open_pipe(proxy.folder) as pipe:
        assert select.select([pipe], [], [], 30)[0]
        assert [json.loads(line)["status"] for line in pipe.read(PIPE_BYTES).splitlines()] == [500]


def test_each_failure_of_the_proxy_has_its_reason(proxy: ProxyUnderTest) -> None:
    auth = AuthService(service="auth", port=1, servers=())
    proxy.serve(
        shop(),
        shop("none.test", service="shop_none", servers=()),
        shop("stopped.test", service="shop_stopped", servers=(), is_stopped=True),
        shop("broken.test", status=503),
        shop("auth.test", rules=Rules(forward_auth=ForwardAuth(url="http://auth:1/")), auth=auth),
        shop("timeout.test", rules=Rules(timeout_ns=Duration(200 * MILLISECOND))),
        shop("waiting.test", service="shop_waiting", servers=(), waits=True),
    )
    expected = {
        "GET shop.test/drop": (502, "shop_web.1", NO_ANSWER),
        "POST shop.test/drop": (502, "shop_web.1", NO_ANSWER),
        "GET none.test/": (503, "", "no task was available"),
        "GET stopped.test/": (503, "", "the service was stopped"),
        "GET broken.test/": (503, "", "the proxy answered: This route is not available. `stackd status` says why."),
        "GET auth.test/": (503, "", "the authentication service failed, or had no task"),
        "GET timeout.test/sleep/2": (504, "shop_web.1", "the task didn't answer in time"),
        "GET waiting.test/": (0, "", "the visitor left before the answer began"),
    }
    for request in expected:
        method, url = request.split()
        proxy.get(f"http://{url}", "-X", method, "-m", "1.2" if "waiting" in url else "30")

    found = kept(proxy, len(expected))
    assert {f"{one.method} {one.host}{one.path}": (one.status, one.task, one.reason) for one in found} == expected


def test_request_through_an_internal_frontend_names_its_task_and_reason(proxy: ProxyUnderTest) -> None:
    """Before HAProxy 3.0, a POST on a connection that is used again takes that way."""
    proxy.serve(shop())
    responses = send(proxy, "shop.test", "GET /", "POST /status/500", "POST /drop")

    assert [(one.status, one.task, one.reason) for one in kept(proxy, 2)] == [(500, WEB.name, ""), (502, WEB.name, NO_ANSWER)]
    assert not any(response.getheader("x-stackd-task") for response in responses)


def test_request_that_waited_for_a_task_names_the_one_that_answered(proxy: ProxyUnderTest) -> None:
    proxy.serve(shop(servers=(), waits=True))
    with ThreadPoolExecutor() as pool:
        response = pool.submit(proxy.get, "http://shop.test/status/500")
        until(HaproxyRuntime(proxy.folder).has_waiting_requests)
        proxy.serve(shop())

    assert "x-stackd-task" not in response.result().headers
    assert [(one.status, one.task, one.release, one.reason) for one in kept(proxy, 1)] == [(500, WEB.name, 7, "")]


def test_odd_and_long_paths_are_escaped_and_cut(proxy: ProxyUnderTest) -> None:
    proxy.serve(shop(servers=(), secure=True))
    for path in ('/"\\\u202e\u009b', "/" + "x" * 20_000, "/" + '"' * 3_000, "/" + "é" * 3_000):
        assert proxy.get("shop.test/", "--http2", "--request-target", path).status == 503

    odd, *long = (one.path for one in kept(proxy, 4))
    assert odd == '/"\\\\u202e\\u009b'
    assert [(path[:2], path[-1]) for path in long] == [("/x", "…"), ('/"', "…"), ("/é", "…")]
    assert max(map(len, long)) == 512


def test_access_log_adds_all_requests_and_the_setting_deletes_them(proxy: ProxyUnderTest) -> None:
    proxy.serve(shop(), access_log=True)
    proxy.get("http://shop.test/")
    proxy.get("http://unknown.test/")
    assert [(one.stack, one.status, one.reason) for one in kept(proxy, 2)] == [("shop", 200, ""), ("", 404, "")]
    assert len(search(proxy, with_unrouted=False).requests) == 1

    proxy.serve(shop(), access_log=True, keep_requests=False)
    proxy.get("http://shop.test/status/500")
    log = proxy.folder / "access.log"
    until(lambda: [json.loads(line)["status"] for line in log.read_text().splitlines()] == [200, 404, 500])
    until(lambda: not list((proxy.folder / "requests").rglob("*.jsonl")))
    assert search(proxy) == NodeRequests()


def test_flood_is_counted_and_leaves_other_stacks_their_requests(proxy: ProxyUnderTest) -> None:
    proxy.serve(replace(BLOG, servers=()), shop())
    send(proxy, "blog.test", *["GET /"] * 1_000)
    proxy.get("http://shop.test/status/500")

    only_shop = {"selectors": (Selector(stack="shop"),)}
    assert len(kept(proxy, 1, **only_shop)) == 1
    assert search(proxy, **only_shop).gaps == ()
    found = search(proxy, selectors=(Selector(stack="blog"),))
    (gap,) = found.gaps
    assert (gap.cause, gap.count + len(found.requests)) == (GapCause.TOO_MANY, 1_000)
    assert len(found.requests) <= 2 * PER_MINUTE


def test_requests_without_a_daemon_wait_in_bounded_memory_and_an_overflow_is_reported(proxy: ProxyUnderTest) -> None:
    proxy.serve(replace(BLOG, servers=()), shop())
    proxy.stop_daemon()
    proxy.get("http://shop.test/status/500")
    send(proxy, "blog.test", *[f"GET /{'x' * 1500}"] * 700)
    proxy.start_daemon()
    proxy.serve(replace(BLOG, servers=()))  # the route and the task of shop have gone meanwhile

    found = search(proxy, allowed_stacks=("shop",))
    assert [(one.task, one.release) for one in found.requests] == [(WEB.name, 7)]
    (gap,) = found.gaps
    assert (gap.cause, gap.stack) == (GapCause.UNREAD, None)
    assert gap.since >= found.requests[0].at

    proxy.stop_daemon()
    proxy.start_daemon()
    proxy.serve(BLOG)
    assert search(proxy, allowed_stacks=("shop",)) == found, "the next daemon counts nothing twice"
