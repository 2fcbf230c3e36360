"""Fake image registry on loopback, with configurable content and faults."""

from __future__ import annotations

import base64
import json
import ssl
import threading
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.images.archives import Blobs, digest_of

TOKEN = "a-token"


def write_docker_logins(folder: Path, logins: dict[str, str]) -> None:
    """Write the config.json that `docker login` leaves, with USER:PASSWORD for each registry."""
    auths = {registry: {"auth": base64.b64encode(login.encode()).decode()} for registry, login in logins.items()}
    (folder / "config.json").write_text(json.dumps({"auths": auths}))


class FakeRegistry:
    """Fake registry that serves the repository `shop/web`.

    With `login`, only that user may pull, using Basic authentication or, with `tokens`, a bearer token. `interruptions` is the
    number of layer downloads to abort halfway. `resumes` enables Range requests. `errors` maps a part of "METHOD PATH" to the
    status to fail with. `/v2/shop/old` redirects to `/v2/shop/web`. Like Docker Hub, it denies access to any other repository,
    and doesn't say that it lacks it.
    """

    def __init__(self, login: str = "", *, tokens: bool = False) -> None:
        self.blobs = Blobs()
        self.tags: dict[str, str] = {}
        self.login, self.tokens = login, tokens
        self.interruptions, self.resumes = 0, True
        self.moved_to = ""
        self.errors: dict[str, int] = {}
        self.manifest_gets = 0
        self.requests: list[tuple[str, str, str]] = []
        """Path, Range header and Authorization header of each request received."""

    def tag(self, name: str, descriptor: dict[str, Any]) -> str:
        """Tag a manifest and return its digest."""
        self.tags[name] = descriptor["digest"]
        return self.tags[name]

    @contextmanager
    def serving(self, certificate: tuple[Path, Path] | None = None) -> Iterator[str]:
        """Run the registry within the context and yield its address. Uses TLS if a certificate is given."""
        registry = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def handle(self) -> None:
                """Refuse a TLS handshake as Go's servers do, which is what makes containerd try plain HTTP."""
                if self.rfile.peek(1)[:1] == b"\x16":
                    self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                else:
                    super().handle()

            def do_GET(self) -> None:
                registry.handle(self)

            def do_HEAD(self) -> None:
                registry.handle(self)

            def do_POST(self) -> None:
                registry.handle(self)

            def log_message(self, format: str, *args: Any) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        self.address = f"127.0.0.1:{server.server_address[1]}"
        self.scheme = "https" if certificate else "http"
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield self.address
        finally:
            server.shutdown()
            thread.join()
            server.server_close()

    def handle(self, request: BaseHTTPRequestHandler) -> None:
        path, _, query = request.path.partition("?")
        length = int(request.headers.get("Content-Length", 0))
        query += request.rfile.read(length).decode()
        authorization = request.headers.get("Authorization", "")
        self.requests.append((path, request.headers.get("Range", ""), authorization))
        basic = f"Basic {base64.b64encode(self.login.encode()).decode()}"
        if path == "/token":
            given = urllib.parse.parse_qs(query)
            allowed = not self.login or authorization == basic or given.get("refresh_token") == [self.login]
            return _send_response(request, 200 if allowed else 401, json.dumps({"access_token": TOKEN}).encode())
        if self.login and authorization != (f"Bearer {TOKEN}" if self.tokens else basic):
            realm = f'Bearer realm="{self.scheme}://{self.address}/token",service="here",scope="repository:shop/web:pull"'
            return _send_response(request, 401, b"", {"WWW-Authenticate": realm if self.tokens else 'Basic realm="here"'})
        if path == "/v2/":
            return _send_response(request, 200, b"{}")
        if status := next((code for part, code in self.errors.items() if part in f"{request.command} {path}"), 0):
            body = json.dumps({"errors": [{"message": "You have reached your pull rate limit."}]}).encode()
            return _send_response(request, status, body, {"Retry-After": "3600"} if status == 429 else {})
        if path.startswith("/v2/shop/old/"):
            return _send_response(request, 307, b"", {"Location": path.replace("/old/", "/web/")})
        if not path.startswith("/v2/shop/web/"):
            body = json.dumps({"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}).encode()
            challenge = f'Bearer realm="{self.scheme}://{self.address}/token",service="here",error="insufficient_scope"'
            return _send_response(request, 401, body, {"WWW-Authenticate": challenge})
        self.manifest_gets += request.command == "GET" and "/manifests/" in path
        _, kind, wanted = path.removeprefix("/v2/shop/web").split("/", 2)
        if kind == "blobs" and self.moved_to:
            return _send_response(request, 307, b"", {"Location": f"{self.moved_to}{path}"})
        data = self.blobs.get(self.tags.get(wanted, wanted))
        if data is None:
            return _send_response(request, 404, b"{}")
        return self._send_blob(request, data, is_layer=data[:2] == b"\x1f\x8b")

    def _send_blob(self, request: BaseHTTPRequestHandler, data: bytes, *, is_layer: bool) -> None:
        start = int(request.headers.get("Range", "bytes=0-")[6:-1]) if self.resumes else 0
        request.send_response(206 if start else 200)
        if data.startswith(b'{"schemaVersion"'):
            request.send_header("Content-Type", json.loads(data)["mediaType"])
        request.send_header("Docker-Content-Digest", digest_of(data))
        request.send_header("Content-Length", str(len(data) - start))
        request.end_headers()
        if request.command == "HEAD":
            return
        end = len(data)
        if is_layer and self.interruptions:
            self.interruptions -= 1
            end = start + (len(data) - start) // 2
            request.close_connection = True
        with suppress(ConnectionError):  # the client may disconnect early
            request.wfile.write(data[start:end])


class PublicRegistry(FakeRegistry):
    """Like Docker Hub, it gives a token to anyone who sends no login, and refuses a wrong one."""

    def __init__(self) -> None:
        super().__init__("nobody:knows", tokens=True)

    def handle(self, request: BaseHTTPRequestHandler) -> None:
        if request.command == "GET" and request.path.startswith("/token") and "Authorization" not in request.headers:
            return _send_response(request, 200, json.dumps({"token": TOKEN}).encode())
        return super().handle(request)


def _send_response(request: BaseHTTPRequestHandler, code: int, data: bytes, headers: dict[str, str] | None = None) -> None:
    request.send_response(code)
    for name, value in (headers or {}).items():
        request.send_header(name, value)
    request.send_header("Content-Length", str(len(data)))
    request.end_headers()
    if request.command != "HEAD":
        request.wfile.write(data)
