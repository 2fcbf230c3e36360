"""The Content service, `stackd.v1.Content`: chunked transfer of blobs of any size, addressed by SHA-256 (`stackd.content`).

Blobs never go into the Raft log. The state refers to them by digest, and each node fetches the ones it needs. Nodes fetch from
any manager; users upload to the leader.
"""

from __future__ import annotations

import msgspec

from stackd.api.rpc.method import Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import PUBLIC
from stackd.engine.state.values import Role, UserRole

PIECE_BYTES = 2 * 1024 * 1024
"""Size of one chunk of a blob transfer. Larger chunks would be no faster, and would delay other calls."""


class FetchContentRequest(Message, frozen=True, kw_only=True):
    """Request to download a blob, starting at byte `offset`."""

    digest: str
    offset: int = 0


class ContentPiece(Message, frozen=True, kw_only=True):
    """One chunk of a blob whose total size is `size_bytes`."""

    data: bytes
    size_bytes: int

    def __repr__(self) -> str:
        return f"ContentPiece(<{len(self.data)} of {self.size_bytes} bytes>)"


class SendContentRequest(Message, frozen=True, kw_only=True):
    """Request to upload the chunk at `offset` of a blob of `size_bytes`, such as an image archive, to the leader. A request
    without data asks how many bytes have been received.
    """

    digest: str
    size_bytes: int
    offset: int = 0
    data: bytes = b""

    def __repr__(self) -> str:
        return f"SendContentRequest(digest={self.digest!r}, offset={self.offset}, size_bytes={self.size_bytes})"


class ContentArrived(Message, frozen=True, kw_only=True):
    """Progress of a blob upload: the number of bytes received so far, which is the offset of the next chunk. Once it equals the
    size, the blob is complete and verified.
    """

    arrived_bytes: int


class HoldContentsRequest(Message, frozen=True, kw_only=True):
    """Request for a manager to store a replica of these blobs (such as image archives), fetching any that it lacks from other
    managers.
    """

    digests: tuple[str, ...]


class ContentsHeld(Message, frozen=True, kw_only=True):
    """A manager's reply to a blob replication request: the blobs that it is still fetching, and the bytes received so far.
    Repeat the request until none is `missing`.
    """

    missing: tuple[str, ...] = ()
    arrived_bytes: int = 0


class FreeContentsRequest(Message, frozen=True, kw_only=True):
    """Request for a manager to delete the layers, and these whole `archives`, that no image has once it has applied the log up
    to `index`. `incoming` has the sizes of content that it is about to get, by digest.
    """

    index: int
    archives: tuple[str, ...] = ()
    incoming: dict[str, int] = msgspec.field(default_factory=dict)


class ContentRoom(Message, frozen=True, kw_only=True):
    """The disk of a manager's content after a deletion. `missing_bytes` is what it lacks of the incoming content."""

    disk_bytes: int
    used_bytes: int
    free_bytes: int
    missing_bytes: int = 0
    has_freed: bool = False


FETCH_CONTENT = Streaming("Content.Fetch", FetchContentRequest, ContentPiece, nodes=Role.WORKER, local=True)
SEND_CONTENT = Unary("Content.Send", SendContentRequest, ContentArrived, needs=UserRole.DEPLOYER, scope=PUBLIC)
HOLD_CONTENTS = Unary("Content.Hold", HoldContentsRequest, ContentsHeld, nodes=Role.MANAGER, local=True)
FREE_CONTENTS = Unary("Content.Free", FreeContentsRequest, ContentRoom, nodes=Role.MANAGER, local=True)

CONTENT_METHODS = methods_in(globals())
