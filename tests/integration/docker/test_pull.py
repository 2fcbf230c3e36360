"""Image pulls from a test registry on localhost."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import json
import threading
import uuid
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, Any

import pytest

from stackd.base.errors import Retry, TaskFault
from tests.support.builders.docker import a_context
from tests.support.hosts.dockerd import USES_CONTAINERD_STORE
from tests.support.images.rootfs import busybox_archive

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]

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


@pytest.fixture
def registry() -> Iterator[Registry]:
    registry = Registry()
    try:
        yield registry
    finally:
        registry.close()


def test_concurrent_tasks_share_one_pull_of_a_missing_image(bench: DockerHarness, registry: Registry, run: Run) -> None:
    image = f"{registry.address}/shop:1"

    async def scenario() -> None:
        async with bench.executor() as executor:
            tasks = [executor.controller(a_context(image=image)) for _ in range(4)]
            await asyncio.gather(*(task.prepare() for task in tasks))
            await executor.controller(a_context(image=image)).prepare()
            assert registry.manifests_served == 1
            await tasks[0].start()
            assert await tasks[0].pid() > 0

    run(scenario)


def test_image_that_was_pulled_ahead_is_not_pulled_again(bench: DockerHarness, registry: Registry, run: Run) -> None:
    context = a_context(image=f"{registry.address}/shop:1@{registry.digest}")

    async def scenario() -> None:
        async with bench.executor() as executor:
            await executor.images.prefetch(context.spec.container)
            served = registry.manifests_served
            await executor.images.prefetch(context.spec.container)
            await executor.controller(context).prepare()
            assert registry.manifests_served == served > 0
            with pytest.raises(TaskFault):
                await executor.images.prefetch(a_context(image=f"{registry.address}/shop@sha256:{'0' * 64}").spec.container)

    run(scenario)


def test_task_pulls_its_pinned_digest_or_falls_back_to_the_local_tag(
    bench: DockerHarness, registry: Registry, run: Run
) -> None:
    tag, gone = f"{registry.address}/shop:1", f"sha256:{'0' * 64}"

    async def scenario() -> None:
        async with bench.executor() as executor:
            for wanted in (registry.digest, gone):
                task = executor.controller(a_context(image=f"{tag}@{wanted}", digest=wanted))
                if wanted == gone:
                    await executor.controller(a_context(image=tag)).prepare()
                await task.prepare()
                await task.start()
                assert await task.pid() > 0

    run(scenario)


def test_unknown_image_tag_is_a_permanent_fault_with_the_registrys_message(
    bench: DockerHarness, registry: Registry, run: Run
) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(image=f"{registry.address}/shop:2")) as task:
            with pytest.raises(TaskFault, match="shop:2: not found" if USES_CONTAINERD_STORE else "manifest unknown") as raised:
                await task.prepare()
            assert (raised.value.code, raised.value.retry) == ("agent.docker.image", Retry.NEVER)

    run(scenario)


def test_cancelling_a_tasks_setup_does_not_cancel_its_image_pull(bench: DockerHarness, registry: Registry, run: Run) -> None:
    image = f"{registry.address}/shop:1"

    async def scenario() -> None:
        async with bench.executor() as executor:
            task = executor.controller(a_context(image=image))
            preparing = asyncio.ensure_future(task.prepare())
            await asyncio.sleep(0.02)
            preparing.cancel()
            await asyncio.wait([preparing])
            assert await task.stop() is None
            await task.prepare()
            assert registry.manifests_served == 1

    run(scenario)
