"""Replication between managers of blobs that are too large for the Raft log: repository files that services mount, and uploaded
image archives.

Every manager stores all blobs that the cluster state references, and a majority stores a blob before the reference is
committed. Losing the leader therefore loses none, and a new or returning manager fetches what it lacks. Unreferenced blobs,
such as an upload for a deployment that never happened, are deleted after a delay.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable
from functools import partial

from stackd.api.content import (
    FETCH_CONTENT,
    HOLD_CONTENTS,
    PIECE_BYTES,
    SEND_CONTENT,
    ContentArrived,
    ContentPiece,
    ContentsHeld,
    FetchContentRequest,
    HoldContentsRequest,
    SendContentRequest,
)
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.content.fetcher import ContentFetcher
from stackd.content.layout import stored_layout
from stackd.content.store import NO_ROOM, check_digest
from stackd.content.uploads import check_upload
from stackd.engine.state.images.pushed_images import pushed_images
from stackd.engine.state.store import Changes
from stackd.manager.core.peers import ManagerPeers
from stackd.manager.core.writer import Writer
from stackd.manager.images.references import contents_of, needed_contents
from stackd.manager.images.space import Free, ImageSpace
from stackd.raft import consensus
from stackd.util.retry import Backoff, wait_event

log = logging.getLogger(__name__)

UNUSED_SECONDS = 3600.0
"""Time for which a manager keeps an uploaded file or image archive that nothing in the cluster state references. The upload
precedes the record that references it.
"""

SWEEP_SECONDS = 600.0

RETRY_SECONDS = 5.0
"""Initial delay before missing blobs are fetched again. It doubles up to `SWEEP_SECONDS`, because after a restore from backup
the blobs of earlier deployments may be gone for good.
"""

HOLD_SECONDS = 15.0
"""Time after which a manager that was asked to download files or image archives responds with its progress, even if it has not
finished.
"""

STALL_TIMEOUT_SECONDS = 60.0
"""Time without download progress after which the leader stops waiting for another manager to store a copy of a file or image
archive.
"""

_LEADER = "leader"
"""The owner of the claims on content that this manager holds for a record which is yet to come."""

Hold = Callable[[str, HoldContentsRequest], Awaitable[ContentsHeld]]
"""Asks the manager at an address to download and store blobs, and returns which of them it still lacks."""


class ContentReplicator:
    """This manager's store of blobs (mounted files and image archives) and its RPC handlers. `run` fetches missing blobs and
    deletes unused ones.
    """

    def __init__(
        self,
        carrier: ContentFetcher,
        writer: Writer,
        consensus: consensus.Cluster,
        managers: ManagerPeers,
        hold: Hold,
        free: Free,
    ) -> None:
        self._carrier = carrier
        self.store = carrier.store
        self.space = ImageSpace(self.store, writer, managers, free)
        self._writer = writer
        self._consensus = consensus
        self._managers = managers
        self._hold = hold
        self._missing: set[str] = set()
        self._layers: dict[str, tuple[str, ...]] = {}
        """The layers of each pushed image's layout that this manager has."""
        self._has_unreadable_layout = False
        """True while it is unknown which layers are needed, so that nothing may be deleted."""
        self._changed = asyncio.Event()
        writer.listen(self._notice)

    # RPC handlers

    @handles(FETCH_CONTENT)
    async def fetch(self, request: FetchContentRequest, caller: Caller) -> AsyncGenerator[ContentPiece]:
        with await asyncio.to_thread(self.store.path(request.digest).open, "rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(request.offset)
            while True:
                data = await asyncio.to_thread(file.read, PIECE_BYTES)
                yield ContentPiece(data=data, size_bytes=size)
                if file.tell() >= size:
                    return

    @handles(SEND_CONTENT)
    async def receive(self, request: SendContentRequest, caller: Caller) -> ContentArrived:
        check_digest(request.digest)
        if request.data:
            self.store.claims.renew(caller.principal, [request.digest])
        else:  # an upload begins by asking what is here, and counts on the answer
            self.store.claims.add(caller.principal, [request.digest])
        append = partial(self.store.append, request.digest, request.offset, request.data, request.size_bytes)
        try:
            arrived = await asyncio.to_thread(append)
        except StackdError as error:
            if error.code != NO_ROOM or not await self.space.make_room_for({request.digest: request.size_bytes}):
                raise
            arrived = await asyncio.to_thread(append)
        return ContentArrived(arrived_bytes=arrived)

    @handles(HOLD_CONTENTS)
    async def hold(self, request: HoldContentsRequest, caller: Caller) -> ContentsHeld:
        self.store.claims.renew(_LEADER, request.digests)
        missing = await self._fetch_within(request.digests, HOLD_SECONDS)
        return ContentsHeld(missing=tuple(missing), arrived_bytes=sum(map(self.store.received_bytes, missing)))

    # Replication

    async def replicate(self, digests: Collection[str]) -> None:
        """Wait until a majority of managers has these blobs (mounted files or image archives) on disk. Only then may the
        cluster state reference them.

        Raises Unavailable("content.majority"), or the error that prevents this manager from fetching a blob.
        """
        if not digests:
            return
        await self.ensure_local(digests)
        voters = [NodeId(member.node) for member in await self._consensus.members() if member.is_voter]
        others = [node for node in voters if node != self._managers.me]
        lacking = len(voters) // 2
        requests = [asyncio.ensure_future(self._replicate_to(node, tuple(digests))) for node in others]
        try:
            waiting = set(requests)
            while waiting and lacking > 0:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                lacking -= sum(one.result() for one in done)
        finally:
            for one in requests:
                one.cancel()
        if lacking > 0:
            message = (
                f"cannot replicate the files to a majority: only {len(voters) // 2 + 1 - lacking} of {len(voters)} managers "
                "have them"
            )
            raise Unavailable("content.majority", message, hint="run `stackd node ls` to find unreachable managers")

    async def accept_uploads(self, stack: str, digests: Collection[str]) -> None:
        """Check the archives that a client has uploaded for a stack to mount, and replicate them."""
        await self.ensure_local(digests)
        for digest in digests:
            await asyncio.to_thread(check_upload, self.store.path(digest), stack)
        await self.replicate(digests)

    async def ensure_local(self, digests: Collection[str]) -> None:
        """Wait until this manager has the blobs, so that nodes can fetch them. Raises Unavailable if no manager has them."""
        while digests and await self._fetch_within(digests, HOLD_SECONDS):
            pass

    async def run(self) -> None:
        """Fetch missing blobs from other managers and delete unused blobs, until cancelled."""
        self._missing |= needed_contents(self._writer.view)
        swept_at, backoff = _now(), Backoff(RETRY_SECONDS, SWEEP_SECONDS)
        while True:
            self._changed.clear()
            self._missing -= await self._fetch_missing()
            if layers := await self._read_new_layouts():
                self._missing |= layers
                continue
            if _now() - swept_at >= SWEEP_SECONDS and not self._has_unreadable_layout:
                swept_at = _now()
                needed = needed_contents(self._writer.view).union(*self._layers.values())
                self._missing &= needed
                await asyncio.to_thread(self.store.sweep, needed, UNUSED_SECONDS)
            delay = backoff.next_delay()
            if await wait_event(self._changed, delay if self._missing else SWEEP_SECONDS):
                backoff.reset()

    async def _read_new_layouts(self) -> set[str]:
        """Bring `_layers` up to date with the pushed images, and return the layers of the layouts that were not read before."""
        layouts = {image.layout for image in pushed_images(self._writer.view) if image.layout}
        found: set[str] = set()
        self._has_unreadable_layout = False
        for digest in layouts - self._layers.keys():
            try:
                self._layers[digest] = (await asyncio.to_thread(stored_layout, self.store, digest)).digests
            except NotFound:
                continue  # it is still being fetched
            except (StackdError, OSError) as error:
                self._has_unreadable_layout = True
                log.warning("failed to read the layout of an image: digest=%s reason=%s", digest[:12], error)
            else:
                found.update(self._layers[digest])
                self.store.claims.release(_LEADER, self._layers[digest])
        self._layers = {digest: layers for digest, layers in self._layers.items() if digest in layouts}
        return found

    async def _fetch_missing(self) -> set[str]:
        """Try to fetch each missing blob from other managers, and return the digests of those that arrived."""
        fetched: set[str] = set()
        for digest in sorted(self._missing):
            try:
                await self._carrier.ensure_local(digest)
            except StackdError as error:
                log.info("failed to fetch missing content: digest=%s reason=%s", digest[:12], error.message)
            else:
                fetched.add(digest)
        return fetched

    async def _fetch_within(self, digests: Iterable[str], seconds: float) -> list[str]:
        """Fetch blobs for at most `seconds`, and return the digests that are still missing. Raises any fetch error."""
        waiting = {asyncio.ensure_future(self._carrier.ensure_local(digest)): digest for digest in digests}
        try:
            done, rest = await asyncio.wait(waiting, timeout=seconds)
            for one in done:
                one.result()
            return [waiting[one] for one in rest]
        finally:
            for one in waiting:
                one.cancel()

    async def _replicate_to(self, node: NodeId, digests: tuple[str, ...]) -> bool:
        """Ask another manager to download the blobs with these digests. Return True once it has them all, or False if it fails
        or stops making progress.
        """
        request, most, progressed_at = HoldContentsRequest(digests=digests), (0, 0), _now()
        while (address := self._managers.address_of(node)) is not None:
            try:
                response = await self._hold(str(address), request)
            except StackdError as error:
                if error.code == NO_ROOM and await self._make_room_on(node, digests):
                    continue
                log.info("failed to replicate content: node=%s reason=%s", node, error.message)
                return False
            if not response.missing:
                return True
            progress = len(digests) - len(response.missing), response.arrived_bytes
            if progress > most:
                most, progressed_at = progress, _now()
            elif _now() - progressed_at > STALL_TIMEOUT_SECONDS:
                return False
        return False

    async def _make_room_on(self, node: NodeId, digests: Iterable[str]) -> bool:
        sizes = await asyncio.to_thread(lambda: {digest: self.store.path(digest).stat().st_size for digest in digests})
        return await self.space.make_room_for(sizes, node)

    def _notice(self, changes: Changes) -> None:
        if found := {digest for row in changes.puts for digest in contents_of(row)}:
            self.store.claims.release(_LEADER, found)
            self._missing |= found
            self._changed.set()


def _now() -> float:
    return asyncio.get_running_loop().time()
