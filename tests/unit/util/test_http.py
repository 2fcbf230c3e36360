"""Proxy, CA and redirect policies of the outbound HTTP client, tested against loopback servers."""

from __future__ import annotations

import email.utils
import os
import ssl
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from stackd.util.http import follow_redirects, opener, retry_after_seconds, tls_context
from tests.support.pki.certificates import Authority

CREDENTIALS = {"Private-Token": "secret", "Authorization": "Bearer secret", "Cookie": "session=secret"}


@dataclass
class Server:
    """A loopback server that records the target and headers of each request, and redirects `/moved` to `location`."""

    url: str = ""
    location: str = ""
    requests: list[tuple[str, dict[str, str]]] = field(default_factory=list)


@contextmanager
def serve(certificate: tuple[Path, Path] | None = None) -> Iterator[Server]:
    state = Server()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            state.requests.append((self.path, dict(self.headers)))
            self.send_response(307 if self.path == "/moved" else 200)
            self.send_header("Location", state.location)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        state.url = f"{'https' if certificate else 'http'}://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield state
        finally:
            server.shutdown()
            thread.join()


def get(url: str, *, ca_pem: str = "", use_proxy: bool = False, **policy: bool) -> int:
    """Send a GET request with credentials and return the final status code."""
    client = opener(tls=tls_context(ca_pem), use_proxy=use_proxy)
    request = urllib.request.Request(url, headers={**CREDENTIALS, "Accept": "text/plain"})
    try:
        with follow_redirects(lambda each: client.open(each, timeout=10), request, **policy) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.parametrize(
    ("policy", "from_tls", "to_tls", "is_followed"),
    [
        ({"is_private": True}, False, False, False),
        ({"is_private": True}, True, True, False),
        ({}, False, False, True),
        ({}, False, True, True),
        ({}, True, True, True),
        ({}, True, False, False),
        ({"allows_plain": True}, True, False, True),
    ],
)
def test_http_client_follows_only_the_redirects_that_its_policy_allows(
    tmp_path: Path, policy: dict[str, bool], from_tls: bool, to_tls: bool, is_followed: bool
) -> None:
    ca = Authority(tmp_path)
    certificate = ca.issue("server")
    with serve(certificate if from_tls else None) as source, serve(certificate if to_tls else None) as target:
        source.location = f"{target.url}/"
        status = get(f"{source.url}/moved", ca_pem=ca.certificate.read_text(), **policy)
    assert (status, len(target.requests)) == ((200, 1) if is_followed else (307, 0))


def test_http_client_drops_credentials_on_a_redirect_to_another_origin() -> None:
    with serve() as source, serve() as target:
        source.location = f"{target.url}/"
        assert get(f"{source.url}/moved") == 200
    ((_, headers),) = target.requests
    assert not CREDENTIALS.keys() & headers.keys()
    assert headers["Accept"] == "text/plain"


@pytest.mark.parametrize("is_private", [False, True])
def test_http_client_keeps_credentials_on_a_redirect_within_the_origin(is_private: bool) -> None:
    with serve() as server:
        server.location = "/new"
        assert get(f"{server.url}/moved", is_private=is_private) == 200
    path, headers = server.requests[-1]
    assert path == "/new"
    assert CREDENTIALS.items() <= headers.items()


def test_http_client_gives_up_on_a_redirect_loop() -> None:
    with serve() as server:
        server.location = "/moved"
        assert get(f"{server.url}/moved") == 307
    assert len(server.requests) == 10


def test_http_client_trusts_a_private_ca_only_if_its_certificate_is_passed_in(tmp_path: Path) -> None:
    ca = Authority(tmp_path)
    with serve(ca.issue("server")) as server:
        with pytest.raises(urllib.error.URLError) as untrusted:
            get(server.url)
        assert isinstance(untrusted.value.reason, ssl.SSLCertVerificationError)
        assert get(server.url, ca_pem=ca.certificate.read_text()) == 200


@pytest.mark.parametrize("use_proxy", [True, False])
def test_http_client_uses_the_environment_proxy_only_if_enabled(monkeypatch: pytest.MonkeyPatch, use_proxy: bool) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with serve() as proxy, serve() as server:
        monkeypatch.setenv("http_proxy", proxy.url)
        assert get(f"{server.url}/", use_proxy=use_proxy) == 200
    assert (len(proxy.requests), len(server.requests)) == ((1, 0) if use_proxy else (0, 1))


def test_retry_after_accepts_seconds_and_dates() -> None:
    assert [retry_after_seconds(text) for text in ("90", "", "soon", "-5", "Wed, 21 Oct 2015 07:28:00 GMT")] == [90, 0, 0, 0, 0]
    assert 3000 < retry_after_seconds(email.utils.formatdate(time.time() + 3600, usegmt=True)) <= 3600
    assert retry_after_seconds("9" * 400) == 7 * 86_400
