"""A fake Docker Engine on a Unix socket. It supports just enough to prepare a task, and can return arbitrary errors."""

from __future__ import annotations

import base64
import json
import os
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

INFO = {
    "Name": "host1",
    "OSType": "linux",
    "Architecture": "x86_64",
    "NCPU": 2,
    "MemTotal": 1 << 30,
    "ServerVersion": "29.0",
    "SystemTime": "2026-05-01T12:00:00Z",
}


@dataclass
class FakeEngine:
    """State of the fake Docker Engine.

    `images` exist locally, and other images are pulled unless `refuses` holds an error. `missing` is the message for a missing
    image.
    """

    url: str
    images: set[str] = field(default_factory=set)
    missing: str = "No such image"
    refuses: dict[str, Any] | None = None
    logins: list[dict[str, str]] = field(default_factory=list)
    """The credentials that were sent with each pull."""
    loads: int = 0

    def respond(self, method: str, path: str, login: str) -> tuple[int, Any]:
        path, _, query = path.removeprefix("/v1.44").partition("?")
        match method, path:
            case "GET", "/version":
                return 200, {"ApiVersion": "1.44", "MinAPIVersion": "1.24", "Version": "29.0"}
            case "GET", "/info":
                return 200, INFO
            case "POST", "/images/create":
                self.logins.append(json.loads(base64.urlsafe_b64decode(login)))
                if self.refuses is None:
                    self.images.add(query.partition("fromImage=")[2].partition("&")[0])
                return 200, self.refuses or {"status": "Pull complete"}
            case "POST", "/images/load":
                self.loads += 1
                self.images.add("shop/web:1")
                return 200, {"stream": "Loaded image: shop/web:1"}
            case "GET", "/images/shop/web:1/json":
                return (200, {"Id": "sha256:another"}) if "shop/web:1" in self.images else (404, {"message": "No such image"})
            case "GET", "/images/vax:1/json":
                return 200, {"Id": "sha256:vax", "Config": None, "Os": "linux", "Architecture": "vax"}
            case "POST", "/containers/create":
                return (201, {"Id": "c1"}) if self.images else (404, {"message": self.missing})
            case "GET", "/containers/c1/json":
                return 200, {"HostConfig": {"LogConfig": {"Type": "json-file", "Config": {}}}}
            case _:
                return 200, []


@contextmanager
def fake_engine(path: Path) -> Iterator[FakeEngine]:
    """Serve a fake Docker Engine on the socket `path` inside the block."""
    engine, closing = FakeEngine(f"unix://{path}"), threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if "/events" in self.path:  # an event stream that stays silent
                self.send_response(200)
                self.send_header("Transfer-Encoding", "chunked")
                self.end_headers()
                closing.wait()
                return
            self._reply()

        def do_DELETE(self) -> None:
            self._reply()

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self._reply()

        def _reply(self) -> None:
            status, content = engine.respond(self.command, self.path, self.headers.get("X-Registry-Auth", ""))
            body = json.dumps(content).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def address_string(self) -> str:
            return "a unix socket"

        def log_message(self, format: str, *args: Any) -> None:
            """Suppress request logging."""

    with socketserver.ThreadingUnixStreamServer(os.fspath(path), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield engine
        finally:
            closing.set()
            server.shutdown()
            thread.join()
