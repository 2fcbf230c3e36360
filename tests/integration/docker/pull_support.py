"""Helpers that `test_pull.py` shares with other tests."""

from __future__ import annotations

import gzip
import hashlib
import json
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.images.rootfs import busybox_archive

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


class Registry:
    """A Docker Registry API v2 server for the busybox image as `shop:1`. It counts manifest requests."""

    def __init__(self) -> None:
        root = busybox_archive()
        layer = gzip.compress(root, 1)
        config = json.dumps(
            {
                "architecture": "amd64",
                "os": "linux",
                "config": {"Labels": {"build": uuid.uuid4().hex}},  # containerd doesn't fetch a manifest that it already has
                "rootfs": {"type": "layers", "diff_ids": [digest(root)]},
            }
        ).encode()
        manifest = json.dumps(
            {
                "schemaVersion": 2,
                "mediaType": MANIFEST,
                "config": {
                    "mediaType": "application/vnd.docker.container.image.v1+json",
                    "size": len(config),
                    "digest": digest(config),
                },
                "layers": [
                    {
                        "mediaType": "application/vnd.docker.image.rootfs.diff.tar.gzip",
                        "size": len(layer),
                        "digest": digest(layer),
                    }
                ],
            }
        ).encode()
        self.manifests_served = 0
        self.digest = digest(manifest)
        self._blobs = {digest(config): config, digest(layer): layer}
        self._manifests = {"1": manifest, digest(manifest): manifest}
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._thread = threading.Thread(target=self._server.serve_forever)
        self._thread.start()

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self._server.server_address[1]}"

    def delete_manifests(self) -> None:
        self._manifests.clear()

    def close(self) -> None:
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def respond(self, path: str) -> tuple[str, bytes] | None:
        kind, _, name = path.removeprefix("/v2/").removeprefix("shop/").partition("/")
        if kind == "manifests" and name in self._manifests:
            return MANIFEST, self._manifests[name]
        if kind == "blobs" and name in self._blobs:
            return "application/octet-stream", self._blobs[name]
        return ("application/json", b"{}") if path == "/v2/" else None

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        registry = self

        class Handler(BaseHTTPRequestHandler):
            def do_HEAD(self) -> None:
                self._reply()

            def do_GET(self) -> None:
                registry.manifests_served += "/manifests/" in self.path
                self.wfile.write(self._reply())

            def _reply(self) -> bytes:
                found = registry.respond(self.path)
                status, kind, body = (
                    (200, *found) if found else (404, "application/json", b'{"errors":[{"code":"MANIFEST_UNKNOWN"}]}')
                )
                self.send_response(status)
                self.send_header("Content-Type", kind)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Docker-Content-Digest", digest(body))
                self.end_headers()
                return body

            def log_message(self, *arguments: Any) -> None:
                """Suppress request logging."""

        return Handler
