"""Tests the look at a running site, against a server on a loopback port."""

import socket
import ssl
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.base.own_requests import OWN_USER_AGENT
from stackd.cli.commands.launch.site import _await_answer
from stackd.cli.commands.launch.site_client import MAX_PAGE_BYTES, SiteClient
from stackd.launch.site_pages import MAX_REDIRECTS, MAX_SCRIPTS, MISSING_PATH, Page, follow_redirects
from stackd.launch.site_signs import find_signs
from tests.support.builders.launch import WEB, Launch

SCRIPT = '<script src="/main.js"></script>'
DEBUG = "<p>You're seeing this error because you have <code>DEBUG = True</code>"
API = {"image": "api:1", "ports": ["4000:80"], "x-stackd": {"route": "api.test:80"}}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.path, self.headers["User-Agent"]))
        answer = self.server.pages.get(self.path, "")
        self.send_response_only(500 if self.path.startswith("/broken") else 200)
        if isinstance(answer, tuple):
            self.send_header(*answer)
            answer = ""
        self.end_headers()
        with suppress(OSError):
            while answer is None:
                self.wfile.write(b".")
            self.wfile.write(answer.encode())


@pytest.fixture(scope="module")
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=(0.01,)).start()
        yield running
        running.shutdown()


def look(server, pages, **limits):
    server.pages = pages
    server.requests = []
    client = SiteClient("127.0.0.1", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    return client.look_at(f"http://shop.test:{server.server_port}", **limits)


def warnings(server, pages, web=WEB, files=None):
    return find_signs(Launch({"web": web, "api": API}, files).application, "web", look(server, pages)[0])


@pytest.mark.parametrize(
    "pages",
    [
        {"/": SCRIPT, "/main.js": 'a=b&&location.href||"http://localhost";new URL(c,"http://localhost/")'},
        {"/": SCRIPT, "/main.js": 'const d="http://localhost:9999",e="https://localhost.example.org:4000"'},
        {"/": "<p>Set <code>DEBUG = True</code>, open http://localhost:4000, and see /@vite/client or the Werkzeug Debugger"},
        {"/": '<input placeholder="http://localhost:4000"><script src="http://[">'},
        {"/": "<![broken <a"},
        {"/": ("Server", "gunicorn")},
    ],
)
def test_site_for_production_gets_no_warning(server, pages):
    assert warnings(server, pages) == []


@pytest.mark.parametrize(
    ("pages", "sign"),
    [
        ({MISSING_PATH: DEBUG}, "debug-page"),
        ({MISSING_PATH: ("Location", f"{MISSING_PATH}/"), f"{MISSING_PATH}/": DEBUG}, "debug-page"),
        ({"/": 'Blocked request. This host ("shop.test") is not allowed.'}, "development-server"),
        ({"/": ("Server", "Werkzeug/3.0")}, "development-server"),
        ({"/": ("Location", "/login?a=b"), "/login?a=b": '<script src="/@vite/client">'}, "development-server"),
        ({"/": ("Location", "http://localhost/login")}, "localhost"),
        ({"/": '<img src="//127.0.0.1:9000/a.png">'}, "localhost"),
        ({"/": r'<script>a={"url":"http:\/\/localhost:81"}</script>'}, "localhost"),
        ({"/": '<base href="/a/"><script src="é.js">', "/a/%C3%A9.js": "fetch(`http://localhost:81`)"}, "localhost"),
        ({"/": SCRIPT, "/main.js": 'a="ws://localhost:4000"'}, "localhost"),
    ],
)
def test_site_for_a_laptop_gets_one_warning(server, pages, sign):
    assert [warning.sign for warning in warnings(server, pages)] == [sign]


def test_address_is_traced_to_its_argument_or_its_line(server):
    pages = {"/": SCRIPT, "/main.js": 'a="http://localhost:4000",b="http://localhost:81"'}
    web = WEB | {"build": {"context": ".", "args": {"API": "http://localhost:4000/v1"}}}
    argument, line = warnings(server, pages, web, {"src/chat.ts": '\nurl = env.CHAT || "http://localhost:81"'})
    assert (argument.source, line.source) == ("the build argument API of web", "src/chat.ts:2")
    assert "https://api.test" in argument.remedy


def test_requests_are_few_marked_and_only_for_the_origin(server):
    foreign = f'<script src="//other.test:{server.server_port}/foreign"></script>'
    look(server, {"/": foreign + "".join(f'<script src="/{number}"></script>' for number in range(99))})
    paths = ["/", MISSING_PATH, *(f"/{number}" for number in range(MAX_SCRIPTS))]
    assert server.requests == [(path, OWN_USER_AGENT) for path in paths]
    look(server, {"/": ("Location", "/")})
    assert len(server.requests) == MAX_REDIRECTS + 2


def test_huge_or_endless_page_is_reported_as_unread(server):
    pages, unread = look(server, {"/": "." * (MAX_PAGE_BYTES + 1)})
    assert (len(pages[0].text), unread) == (MAX_PAGE_BYTES, [pages[0].url])
    assert look(server, {"/": None}, seconds=0.1)[1][0] == pages[0].url


def test_redirect_to_plain_http_is_followed_over_https():
    locations = {"https://shop.test/a": "http://shop.test/a/", "https://shop.test/a/": "http://other.test/"}
    pages = follow_redirects("https://shop.test/a", lambda url: Page(url, location=locations[url]))
    assert [page.url for page in pages] == list(locations)


def test_error_page_behind_a_redirect_fails_the_launch_and_is_read(server, capsys):
    server.pages = {"/": ("Location", "/broken"), "/broken": DEBUG}
    server.requests = []
    session = SimpleNamespace(
        target=SimpleNamespace(web_addresses=lambda: ["127.0.0.1"], connect_web=socket.create_connection),
        invocation=SimpleNamespace(show_progress=print),
        options=SimpleNamespace(timeout=1),
    )
    release = SimpleNamespace(name="shop", application=Launch({"web": WEB}).application)
    with pytest.raises(StackdError, match="status 500 at /broken") as raised:
        _await_answer(session, release, "web", f"http://shop.test:{server.server_port}", ssl.create_default_context())
    assert raised.value.hint.startswith("run `stackd logs shop`")
    assert "shows debug pages" in capsys.readouterr().out
