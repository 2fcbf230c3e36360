"""What a real HAProxy tells the visitors of a site that is down."""

import pytest

from stackd.ingress.error_pages import MAINTENANCE, UNAVAILABLE
from stackd.spec.routing.rules import Rules
from tests.support.servers.ingress_proxy import a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")


@pytest.fixture(scope="module")
def proxy(tmp_path_factory):
    with ingress_proxy(tmp_path_factory.mktemp("proxy")) as proxy:
        proxy.serve(
            a_route("up.test"),
            a_route("down.test", service="down", servers=()),
            a_route("blocked.test", status=503),
            a_route("stopping.test", is_stopped=True),
            a_route("stopped.test", service="stopped", servers=(), is_stopped=True),
            a_route("private.test", Rules(allow=(("192.0.2.0/24",),)), service="stopped", servers=(), is_stopped=True),
        )
        yield proxy


# No body over HTTP/2: if it arrives after the answer, HAProxy 2.6 cancels the stream, and curl discards the answer.
@pytest.mark.parametrize("options", [(), ("--http1.1",), ("--http1.1", "-d", "order=1"), ("-X", "POST")])
@pytest.mark.parametrize(("host", "page"), [("down", UNAVAILABLE), ("blocked", UNAVAILABLE), ("stopped", MAINTENANCE)])
def test_browser_gets_a_page_and_a_time_to_retry(proxy, host, page, options):
    response = proxy.get(f"{host}.test/cart", *options, Accept="text/html,*/*")
    assert (response.status, response.body, response.headers["content-type"]) == (503, page.html, ["text/html"])
    assert int(response.headers["retry-after"][0]) > 0
    assert "stackd" not in str(response).lower()


def test_pages_replace_no_answer_of_a_task_or_of_an_access_rule(proxy):
    assert '"/status/503"' in proxy.get("up.test/status/503").body
    assert proxy.get("stopping.test/").status == 200
    assert proxy.get("private.test/").status == 403
