"""The Content service, `stackd.v1.Content`: contents of any size by their SHA-256 (`stackd.content`), in pieces.

They never travel in log entries: what the state needs of them it names, and each node fetches what it needs itself. Nodes
fetch from any manager; people send to the one that leads.
"""

from __future__ import annotations

from stackd.api.rpc.method import Message, Streaming, Unary, methods_in
from stackd.engine.state.values import Role, UserRole

PIECE_BYTES = 2 * 1024 * 1024
"""What travels at once: more wouldn't be faster, and would keep other calls waiting."""


class FetchContentRequest(Message, frozen=True, kw_only=True):
    """Send a content, from this byte on."""

    digest: str
    offset: int = 0


class ContentPiece(Message, frozen=True, kw_only=True):
    """The next bytes of a content, whose size is `size_bytes` in all."""

    data: bytes
    size_bytes: int

    def __repr__(self) -> str:
        return f"ContentPiece(<{len(self.data)} of {self.size_bytes} bytes>)"


class SendContentRequest(Message, frozen=True, kw_only=True):
    """Take the bytes from `offset` on of a content that has `size_bytes`. Without data it asks how much is there."""

    digest: str
    size_bytes: int
    offset: int = 0
    data: bytes = b""

    def __repr__(self) -> str:
        return f"SendContentRequest(digest={self.digest!r}, offset={self.offset}, size_bytes={self.size_bytes})"


class ContentArrived(Message, frozen=True, kw_only=True):
    """So many bytes of it are there: the next ones begin here. When there are no more to come, it is whole and checked."""

    arrived_bytes: int


class HoldContentsRequest(Message, frozen=True, kw_only=True):
    """Keep these contents, and fetch those that you lack from other managers."""

    digests: tuple[str, ...]


class ContentsHeld(Message, frozen=True, kw_only=True):
    """`missing`: those that are still on their way, of which `arrived_bytes` are there. Ask again."""

    missing: tuple[str, ...] = ()
    arrived_bytes: int = 0


FETCH_CONTENT = Streaming("Content.Fetch", FetchContentRequest, ContentPiece, nodes=Role.WORKER, local=True)
SEND_CONTENT = Unary("Content.Send", SendContentRequest, ContentArrived, needs=UserRole.DEPLOYER)
HOLD_CONTENTS = Unary("Content.Hold", HoldContentsRequest, ContentsHeld, nodes=Role.MANAGER, local=True)

CONTENT_METHODS = methods_in(globals())
