"""The rules of routes with Chromium as the client, over a link with a round trip of 50 ms."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.integration.ingress.rules_support import ROUTES
from tests.support.clients.browser import Browser
from tests.support.servers.ingress_proxy import SESSION, SLOW_PORTS, a_route, ingress_proxy

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "chromium"), pytest.mark.long]


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with ingress_proxy(tmp_path_factory.mktemp("proxy")) as proxy:
        proxy.serve(*ROUTES, a_route("auth.test"), a_route("sso.test/public"))
        proxy.add_slow_link()
        hosts = f"MAP *.test:443 127.0.0.1:{SLOW_PORTS['https']}, MAP *.test:80 127.0.0.1:{SLOW_PORTS['http']}, MAP * ~NOTFOUND"
        options = (f"--host-resolver-rules={hosts}", "--no-proxy-server", "--ignore-certificate-errors")
        with Browser(tmp_path_factory.mktemp("browser"), enter=proxy.enter, more=options) as browser:
            yield browser


def status_of(browser: Browser, path: str, options: str = "") -> object:
    """Fetch a path of the open page's host. Without credentials, a 401 opens no dialog."""
    return browser.run(f"fetch(location.origin + {path!r}, {{credentials: 'omit', {options}}}).then(answer => answer.status)")


def test_browser_follows_a_redirect_and_is_refused_outside_of_the_allowed_networks(browser: Browser) -> None:
    browser.open("http://www.test/a?b=1", '"/a?b=1"')
    assert browser.run("location.href") == "https://plain.test/a?b=1"
    browser.open("https://office.test/", "Forbidden")


def test_browser_needs_the_password_for_every_equivalent_form_of_a_protected_path(browser: Browser) -> None:
    browser.open("https://app.test/api/v1/stripped", '"/stripped"')
    assert [status_of(browser, path) for path in ("/admin", "//admin", "/%61dmin", "/ADMIN", "/admin;x")] == [401] * 5
    browser.open("https://bob:hashed@app.test/admin/page", '"/admin/page"')


def test_forward_auth_redirects_a_browser_to_the_login_portal_until_it_has_a_session(browser: Browser) -> None:
    browser.open("https://sso.test/page", "rd=https://sso.test/page")
    browser.open("https://sso.test/public", '"/public"')
    browser.run(f"document.cookie = '{SESSION}; path=/'")
    browser.open("https://sso.test/page", '"remote-user": "ann"')


def test_large_browser_cookies_pass_through_the_ingress_proxy(browser: Browser) -> None:
    browser.open("https://plain.test/cookies", '"/cookies"')
    browser.open("https://plain.test/again", "part7=")


def test_browser_gets_configured_headers_and_gzip_from_the_proxy_and_can_upload_over_http2(browser: Browser) -> None:
    header = "fetch('/' + 'x'.repeat(2000)).then(answer => answer.headers.get({!r}))"
    browser.open("https://headers.test/", '"path"')
    assert browser.run(header.format("strict-transport-security")) == "max-age=31536000"
    browser.open("https://gzip.test/zipped", '"/zipped"')
    assert browser.run(header.format("content-encoding")) == "gzip"
    assert browser.run("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
    assert status_of(browser, "/", "method: 'PUT', body: new Blob([new Uint8Array(20e6)])") == 200


def test_browser_gets_502_instead_of_repeating_a_post_that_the_task_does_not_answer(browser: Browser) -> None:
    browser.open("https://plain.test/form", '"/form"')
    assert status_of(browser, "/drop", "method: 'POST', body: 'order=1'") == 502
