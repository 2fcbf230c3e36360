"""The network interface of a Raft node: one ordered message stream per peer, addressed by node ID.

It is implemented by mutual TLS between daemons (`transport.py`), by in-memory objects in tests and the simulator, and by
`NoPeers` for a single-member cluster. Messages are opaque bytes.

Guarantees: while two members are connected, messages arrive in order and exactly once. Messages in flight are lost when the
stream breaks. All events of an old stream precede the `Connected` event of the next one. There is at most one stream between
two members.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

PROTOCOL_VERSION = 1
"""Version of the Raft wire protocol, which must be equal on both peers. Backward-compatible additions do not change it; they
are enabled once every manager supports them.
"""

MAX_MESSAGE_BYTES = 4 * 1024 * 1024
"""Maximum size of a Raft message. A larger length prefix is a protocol error and is never allocated.

This fits the largest batch of entries (`replication.BATCH_BYTES` plus one entry) and the largest snapshot chunk.
"""

MAX_QUEUED_BYTES = 16 * 1024 * 1024
"""Maximum size of the send queue for one peer.

Flow control keeps less than half of this in flight, so a fuller queue means that the peer is not reading, and the stream is
closed.
"""


class Hello(msgspec.Struct, frozen=True, kw_only=True, array_like=True):
    """The first message that each side sends on a Raft connection. New fields must come last and have a default."""

    node: str
    cluster: str
    protocol: int = PROTOCOL_VERSION
    feature_level: int = 1
    """Highest version of the replicated data format that the sender's stackd can read."""


class Connected(msgspec.Struct, frozen=True):
    """Event: a stream to `peer` was established, and the transport verified the identity in `hello`."""

    peer: str
    hello: Hello


class Received(msgspec.Struct, frozen=True):
    """Event: a message arrived from `peer`."""

    peer: str
    message: bytes


class Disconnected(msgspec.Struct, frozen=True):
    """Event: the stream to `peer` closed, and any messages in flight were lost."""

    peer: str


PeerEvent = Connected | Received | Disconnected


class Peers(Protocol):
    """Connections to the other Raft members. All methods except `wake` must be called from the node's thread."""

    def send(self, peer: str, message: bytes) -> None:
        """Queue `message` for `peer`, or drop it if the peer is not connected. Never blocks or raises.

        Exceeding MAX_QUEUED_BYTES closes the stream. `message` is never modified afterwards, and may be shared between peers.
        """
        ...

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Set the peers to connect to, as a mapping from node ID to "host:port". The local node's ID is ignored.

        Streams to removed peers and to peers whose address changed are closed. Unlisted nodes may still connect if they prove
        that they belong to this cluster: a member that was offline does not know newer members, and one of them may be the
        leader.
        """
        ...

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        """Send queued data and return the events since the last call.

        If there are none, wait up to `timeout` seconds (None for no limit). After `wake`, return early, possibly with no
        events.
        """
        ...

    def idle(self, timeout: float | None) -> bool:
        """Sleep until `timeout` seconds pass or another thread calls `wake`, without reading incoming Raft messages, so that an
        idle leader wakes less often.

        Return False immediately if the transport has pending work, such as a handshake.
        """
        ...

    def wake(self) -> None:
        """Make the current or next `poll` or `idle` call return immediately. Thread-safe, and allowed after `close`."""
        ...

    def close(self) -> None:
        """Close all peer connections."""
        ...


class NoPeers:
    """A Raft transport with no connections, for a single-member cluster. It uses no CPU while idle."""

    def __init__(self) -> None:
        self._asleep = threading.Lock()  # held except between a wake() and the poll() that it wakes
        self._asleep.acquire()

    def send(self, peer: str, message: bytes) -> None:
        pass

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        pass

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        self._asleep.acquire(timeout=-1 if timeout is None else timeout)
        return ()

    def idle(self, timeout: float | None) -> bool:
        return False

    def wake(self) -> None:
        try:
            self._asleep.release()
        except RuntimeError:
            pass  # a wakeup is already pending

    def close(self) -> None:
        self.wake()
