"""Contents on the managers: each has on its disk what the state names, and a majority has it before the state does.

So a leader that is lost takes nothing along, and a manager that was away, or is new, fetches what it lacks. What nothing
names is removed after a while: it was sent ahead of something that never came.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import closing
from itertools import chain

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
from stackd.api.rpc.router import answers
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.content.carrier import Carrier
from stackd.engine.state.model import Cluster, Row, SpecRow
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.manager.core.peers import Managers
from stackd.manager.core.writer import Writer
from stackd.raft import consensus as raft
from stackd.spec.mounts import contents_of as mounted_contents
from stackd.util.retry import Backoff, wait_event

log = logging.getLogger(__name__)

UNUSED_SECONDS = 3600.0
"""How long a content is kept that nothing names: it is sent ahead of what names it."""

SWEEP_SECONDS = 600.0

RETRY_SECONDS = 5.0
"""Pause before contents are asked for again that nobody could give; it doubles each time, up to SWEEP_SECONDS. After a restored
backup nobody may ever have those of earlier revisions."""

HOLD_SECONDS = 15.0
"""After this a manager says how far it is with what it was to fetch."""

SILENT_SECONDS = 60.0
"""A manager to which nothing has come for so long isn't waited for."""

Hold = Callable[[str, HoldContentsRequest], Awaitable[ContentsHeld]]
"""Asks the manager at an address."""


def contents_of(row: Row) -> Iterator[str]:
    """The contents that a stored record names."""
    match row:
        case SpecRow():
            yield from mounted_contents(row.spec)
        case Cluster():
            yield from {image.content for image in row.images}


def needed_contents(view: View) -> set[str]:
    """All that the state names."""
    rows: Iterable[Row] = chain(view.specs.values(), () if view.cluster is None else (view.cluster,))
    return {digest for row in rows for digest in contents_of(row)}


class Contents:
    """What this manager has, and answers. `run` keeps it complete."""

    def __init__(self, carrier: Carrier, writer: Writer, consensus: raft.Cluster, managers: Managers, hold: Hold) -> None:
        self._carrier = carrier
        self.store = carrier.store
        self._writer = writer
        self._consensus = consensus
        self._managers = managers
        self._hold = hold
        self._lacking: set[str] = set()
        self._news = asyncio.Event()
        writer.listen(self._notice)

    # Calls

    @answers(FETCH_CONTENT)
    async def fetch(self, request: FetchContentRequest, caller: Caller) -> AsyncGenerator[ContentPiece]:
        path = await asyncio.to_thread(self.store.path, request.digest)
        size = path.stat().st_size
        with closing(await asyncio.to_thread(open, path, "rb")) as file:
            file.seek(request.offset)
            while True:
                data = await asyncio.to_thread(file.read, PIECE_BYTES)
                yield ContentPiece(data=data, size_bytes=size)
                if file.tell() >= size:
                    return

    @answers(SEND_CONTENT)
    async def take(self, request: SendContentRequest, caller: Caller) -> ContentArrived:
        arrived = await asyncio.to_thread(self.store.append, request.digest, request.offset, request.data, request.size_bytes)
        return ContentArrived(arrived_bytes=arrived)

    @answers(HOLD_CONTENTS)
    async def hold(self, request: HoldContentsRequest, caller: Caller) -> ContentsHeld:
        missing = await self._bring(request.digests, HOLD_SECONDS)
        return ContentsHeld(missing=tuple(missing), arrived_bytes=sum(map(self.store.arrived, missing)))

    # Keeping

    async def secure(self, digests: Collection[str]) -> None:
        """Return once a majority of the managers has these contents on its disks: only then may the state name them. Raises
        Unavailable("content.majority"), and what keeps this manager itself from having them."""
        if not digests:
            return
        await self.have(digests)
        voters = [NodeId(member.node) for member in await self._consensus.members() if member.is_voter]
        others = [node for node in voters if node != self._managers.me]
        lacking = len(voters) // 2
        asked = [asyncio.ensure_future(self._held_by(node, tuple(digests))) for node in others]
        try:
            waiting = set(asked)
            while waiting and lacking > 0:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                lacking -= sum(one.result() for one in done)
        finally:
            for one in asked:
                one.cancel()
        if lacking > 0:
            message = f"{len(voters) // 2 + 1 - lacking} of {len(voters)} managers have these files, and a majority has to"
            raise Unavailable("content.majority", message, hint="`stackd node ls` shows managers that can't be reached")

    async def have(self, digests: Collection[str]) -> None:
        """Return once they are here, where nodes can fetch them. Raises Unavailable if nobody has them any more."""
        while digests and await self._bring(digests, HOLD_SECONDS):
            pass

    async def run(self) -> None:
        """Fetch what this manager lacks, and remove what nothing needs, until cancelled."""
        self._lacking |= needed_contents(self._writer.view)
        swept_at, backoff = _now(), Backoff(RETRY_SECONDS, SWEEP_SECONDS)
        while True:
            self._news.clear()
            self._lacking -= await self._brought()
            if _now() - swept_at >= SWEEP_SECONDS:
                swept_at = _now()
                needed = needed_contents(self._writer.view)
                self._lacking &= needed
                await asyncio.to_thread(self.store.sweep, needed, UNUSED_SECONDS)
            delay = backoff.next_delay()
            if await wait_event(self._news, delay if self._lacking else SWEEP_SECONDS):
                backoff.reset()

    async def _brought(self) -> set[str]:
        """Those of the lacking contents that are here now."""
        brought: set[str] = set()
        for digest in sorted(self._lacking):
            try:
                await self._carrier.bring(digest)
            except StackdError as error:
                log.info("a content is still missing here: digest=%s reason=%s", digest[:12], error.message)
            else:
                brought.add(digest)
        return brought

    async def _bring(self, digests: Iterable[str], seconds: float) -> list[str]:
        """Fetch these; which of them have yet to come after this time. Raises what keeps one from coming."""
        waiting = {asyncio.ensure_future(self._carrier.bring(digest)): digest for digest in digests}
        try:
            done, rest = await asyncio.wait(waiting, timeout=seconds)
            for one in done:
                one.result()
            return [waiting[one] for one in rest]
        finally:
            for one in waiting:
                one.cancel()

    async def _held_by(self, node: NodeId, digests: tuple[str, ...]) -> bool:
        """Whether another manager has them all now. It is waited for as long as more comes to it."""
        request, most, heard_at = HoldContentsRequest(digests=digests), (0, 0), _now()
        while (address := self._managers.address_of(node)) is not None:
            try:
                answer = await self._hold(str(address), request)
            except StackdError as error:
                log.info("contents not held: node=%s reason=%s", node, error.message)
                return False
            if not answer.missing:
                return True
            progress = len(digests) - len(answer.missing), answer.arrived_bytes
            if progress > most:
                most, heard_at = progress, _now()
            elif _now() - heard_at > SILENT_SECONDS:
                return False
        return False

    def _notice(self, changes: Changes) -> None:
        if found := {digest for row in changes.puts for digest in contents_of(row)}:
            self._lacking |= found
            self._news.set()


def _now() -> float:
    return asyncio.get_running_loop().time()
