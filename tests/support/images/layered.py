"""A cluster's content store that receives image archives as a client sends them, and serves them to one node."""

from __future__ import annotations

import hashlib
import io
import random
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

from stackd.api.content import SEND_CONTENT, ContentArrived
from stackd.api.control.images import PushedImages
from stackd.base.time import Instant
from stackd.cli.apply.uploads import upload_image_archive
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.engine.state.values import PushedImage
from tests.support.images.archives import tar_of

LAYER_BYTES = 100_000


def a_layer(name: str) -> bytes:
    """Return a layer that is large enough to be shared. It has one file, `name`."""
    return tar_of({name: random.Random(name).randbytes(LAYER_BYTES)})


class LayerCluster:
    """Counts the bytes that it has `received` from clients and `served` to its node."""

    def __init__(self, directory: Path) -> None:
        self.store = ContentStore(directory / "manager")
        self.node = ContentFetcher(ContentStore(directory / "node"), self._fetch)
        self.received = 0
        self.served = 0

    def call(self, method: Any, request: Any) -> Any:
        if method is not SEND_CONTENT:
            return PushedImages(items=())
        self.received += len(request.data)
        return ContentArrived(arrived_bytes=self.store.append(request.digest, request.offset, request.data, request.size_bytes))

    def upload(self, archive: bytes) -> str:
        return upload_image_archive(self, io.BufferedReader(io.BytesIO(archive)), lambda _: None)

    def push(self, name: str, archive: bytes) -> PushedImage:
        content = hashlib.sha256(archive).hexdigest()
        return PushedImage(
            name=name, content=content, size_bytes=len(archive), pushed_at=Instant(1), layout=self.upload(archive)
        )

    async def _fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        data = self.store.path(digest).read_bytes()
        self.served += len(data) - offset
        yield ContentChunk(data[offset:], len(data))
