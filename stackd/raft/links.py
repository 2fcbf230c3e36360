"""Connection state of the Raft transport: one link per peer, and connections that are still handshaking."""

from __future__ import annotations

from dataclasses import dataclass

from stackd.raft.stream import Stream


@dataclass(slots=True)
class PeerLink:
    """The connection to one Raft peer, and the state of attempts to reconnect. A peer without an `address` is never dialled,
    but may connect to this node.
    """

    address: str | None
    stream: Stream | None = None
    was_dialled: bool = False
    """True if `stream` is an outbound connection."""
    opened_at: float = 0.0
    dialling: bool = False
    """True while a DNS lookup or an outbound connection attempt is in progress."""
    dialled_address: str = ""
    """The address that was dialled last. Reset to "" when a connection is established."""
    next_dial: float = 0.0
    attempts: int = 0
    error: str = ""

    @property
    def needs_dial(self) -> bool:
        return self.address is not None and self.stream is None and not self.dialling


@dataclass(slots=True)
class PendingConnection:
    """A Raft connection whose handshake is incomplete. `dialled` is the expected peer's node ID (None if inbound); `until` is
    the handshake's deadline.
    """

    stream: Stream
    dialled: str | None
    until: float
    remote_address: str = ""
    """Remote address of an inbound connection."""
    name: str = ""
    """Node ID from the peer's certificate, set after the TLS handshake."""
