"""Reads stack files from git repositories and directories for `stackd plan`.

Each repository has a second local mirror for this, so planning never delays a poll.
"""

from __future__ import annotations

import asyncio
import tarfile
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace

from stackd.base.errors import Refused, StackdError
from stackd.content.archive import ROOT
from stackd.engine.state.model import Source
from stackd.gitops.snapshot import Preview, SnapshotProvider, SourceSnapshot
from stackd.gitops.sources.ancestry import CommitGraph
from stackd.gitops.sources.git_source import GitSource
from stackd.manager.core.writer import Writer
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.sources.watching.controller import with_allowlist

PREVIEW_MIRROR = "preview"
"""Name of the subdirectory that holds a git source's second local mirror, which is used only for `stackd plan`."""

MAX_COMPARED_ARCHIVE_BYTES = 16 * 1024 * 1024
"""Maximum size of a bind-mounted directory from git for which `stackd plan` compares the individual files.

Both versions are read into memory.
"""


class MirrorPreviews:
    """Reads the stack files of a git or directory source so that `stackd plan` can preview their deployment.

    Implements `manager.sources.plans.planner.SourcePreviews`. Git readers are kept, because they cache parsed stacks.
    """

    def __init__(
        self,
        open_reader: Callable[[Source, str], SnapshotProvider],
        writer: Callable[[], Writer],
        contents: Callable[[], ContentReplicator],
    ) -> None:
        self._open_reader = open_reader
        self._writer = writer
        self._contents = contents
        self._readers: dict[str, tuple[Source, GitSource]] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def read(self, source: Source, ref: str, commit: str = "") -> Preview:
        async with self._open(source) as origin:
            if isinstance(origin, GitSource):
                preview = await origin.merged(ref) if ref else Preview(await origin.snapshot(commit))
                return Preview(self._with_remote_access(source, origin, preview.snapshot), preview.base)
            if ref:
                message = f"cannot plan {ref}: source {source.name} is a directory, not a git repository"
                raise Refused("source.git.needed", message, hint="omit --ref")
            return Preview(await origin.snapshot())

    async def graph(self, source: Source) -> CommitGraph:
        async with self._open(source) as origin:
            return await origin.graph() if isinstance(origin, GitSource) else {}

    def _with_remote_access(self, source: Source, origin: GitSource, snapshot: SourceSnapshot) -> SourceSnapshot:
        """Let the snapshot's lookups fetch after `read` has returned, which closes the credentials and frees the mirror."""

        def reopening[**P, T](lookup: Callable[P, Awaitable[T]] | None) -> Callable[P, Awaitable[T]] | None:
            if lookup is None:
                return None

            async def look_up(*arguments: P.args, **options: P.kwargs) -> T:
                async with self._locks[source.name]:
                    try:
                        await origin.open()
                        return await lookup(*arguments, **options)
                    finally:
                        await origin.close()

            return look_up

        return replace(
            snapshot,
            descends_from=reopening(snapshot.descends_from),
            has_files_of=reopening(snapshot.has_files_of),
            keeps_change=reopening(snapshot.keeps_change),
        )

    @asynccontextmanager
    async def _open(self, source: Source) -> AsyncIterator[SnapshotProvider]:
        writer = self._writer()
        source = with_allowlist(writer.view, source).configuration
        async with self._locks[source.name]:
            self._readers = {name: known for name, known in self._readers.items() if name in writer.view.sources}
            known = self._readers.pop(source.name, None)  # a cancelled read may still be using its reader in a thread
            origin = known[1] if known is not None and known[0] == source else self._open_reader(source, PREVIEW_MIRROR)
            try:
                yield origin
            finally:
                await origin.close()
            if isinstance(origin, GitSource):
                self._readers[source.name] = source, origin

    def archive(self, digest: str) -> Mapping[str, bytes] | None:
        try:
            store = self._contents().store
            if not store.has(digest):  # which also keeps the archive for the next plan of the same pull request
                return None
            path = store.path(digest)
            if path.stat().st_size > MAX_COMPARED_ARCHIVE_BYTES:
                return None
            with tarfile.open(path, mode="r:") as entries:
                return {one.name.removeprefix(ROOT).lstrip("/"): _content(entries, one) for one in entries if not one.isdir()}
        except StackdError, OSError, tarfile.TarError:
            return None


def _content(entries: tarfile.TarFile, entry: tarfile.TarInfo) -> bytes:
    file = entries.extractfile(entry) if entry.isreg() else None
    return file.read() if file is not None else f"symlink to {entry.linkname}".encode(errors="replace")
