"""Lets old builds make way before a build fails for lack of room (design/builds)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from stackd.api.agent.builds import BuildReport, ImageContent
from stackd.base.ids import NodeId
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.space_plan import need_to_build

MAX_RESTARTS = 8
"""Number of times that a build starts again with more room. That doubles each time, so old builds run out sooner."""

Reserve = Callable[[Sequence[ImageContent]], Awaitable[None]]
"""Prepares the leader's store for the contents of an image."""


async def build_with_room(build: Callable[[], Awaitable[None]], node: NodeId, contents: ContentReplicator) -> None:
    """Run a build on `node`, and start it again as long as it is stopped by a disk on which more room can be made."""
    for _ in range(MAX_RESTARTS):
        try:
            return await build()
        except FailedOnNode as error:
            if not await _gain_room(error.report, node, contents):
                raise
    return await build()


async def _gain_room(report: BuildReport, node: NodeId, contents: ContentReplicator) -> bool:
    if report.has_gained_room:
        return True
    return report.is_data_disk_full and await contents.space.make_room(node, need_to_build)


@contextmanager
def reservation(contents: ContentReplicator) -> Iterator[Reserve]:
    """Provide a function that makes room for an image, and keeps its layers in the store until the block ends."""
    claims = contents.store.claims
    owner = object()
    with ExitStack() as releases:

        async def reserve(image: Sequence[ImageContent]) -> None:
            sizes = {content.digest: content.size_bytes for content in image}
            claims.add(owner, sizes)
            releases.callback(claims.release, owner, sizes)
            await contents.space.make_room_for(sizes)

        yield reserve
