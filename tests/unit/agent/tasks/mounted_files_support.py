"""Helpers that `test_mounted_files.py` shares with other tests."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from pathlib import Path

from stackd.agent.tasks.mounted_files import FetchedFiles
from stackd.base.errors import Unavailable
from stackd.content.archive import pack
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.spec.files import PackedFile
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec


class Node:
    """A node with one manager, which can be made unreachable."""

    def __init__(self, root: Path, *, is_manager: bool = False) -> None:
        self.manager = ContentStore(root / "manager")
        self.store = ContentStore(root / "content")
        self.files = FetchedFiles(root / "files", ContentFetcher(self.store, self._fetch), lambda: is_manager)
        self.is_away = False

    async def _fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        if self.is_away:
            raise Unavailable("content.nowhere", "no manager answers")
        data = self.manager.path(digest).read_bytes()
        yield ContentChunk(data[offset:], len(data))

    def spec(self, text: str) -> TaskSpec:
        """Return the spec of a task that mounts a directory whose index.html contains `text`."""
        digest = self.manager.add(lambda file: pack((PackedFile("index.html", text.encode()),), file)).digest
        mounts = (
            Mount(type=MountType.BIND, target="/www", source="./html", read_only=True, content=digest),
            Mount(type=MountType.BIND, target="/etc/ssl", source="/etc/ssl"),
        )
        return TaskSpec(container=ContainerSpec(image="x", mounts=mounts))
