"""Raft protocol messages and their MessagePack encoding.

Every message carries its sender's term and membership epoch. Decoding is strict: input that is not exactly one of these types,
with every number in range, is rejected as malformed. No input can raise any other error.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from stackd.base.errors import StackdError
from stackd.base.records import Record, encode
from stackd.raft.frame import Kind

_Count = Annotated[int, Meta(ge=0, lt=1 << 62)]


class LogEntry(NamedTuple):
    """A Raft log entry, as held in memory and sent to followers.

    pysyncobj reads the first three fields by position as command, index and term. `kind` is ENTRY or MEMBERS.
    """

    data: bytes
    index: _Count  # type: ignore[assignment]  # shadows tuple.index, which is unused
    term: _Count
    kind: _Count = int(Kind.ENTRY)


class Message(Record):
    """Base class of Raft protocol messages."""

    epoch: _Count
    term: _Count


class PreVoteRequest(Message, tag=1):
    """Asks whether the receiver would vote for the sender in `next_term`. Changes no state on either side."""

    next_term: _Count
    last_index: _Count
    last_term: _Count


class PreVoteResponse(Message, tag=2):
    """Grants a pre-vote for `next_term`. The grant is not binding."""

    next_term: _Count


class VoteRequest(Message, tag=3):
    """Requests a Raft vote in the sender's term. `forced` marks a leadership transfer: the receiver may then vote even though
    it still hears from the current leader.
    """

    last_index: _Count
    last_term: _Count
    forced: bool = False


class VoteResponse(Message, tag=4):
    """Grants the sender's vote for this term."""


class AppendEntries(Message, tag=5):
    """Raft's AppendEntries message: the leader's entries after `previous_index`, or a heartbeat if there are none.

    `round` is a counter that the leader increments for each batch of linearizable reads (ReadIndex). A response echoes it,
    which confirms that the sender was still the leader when those reads arrived.
    """

    previous_index: _Count
    previous_term: _Count
    commit: _Count
    round: _Count
    entries: tuple[LogEntry, ...] = ()


class AppendEntriesResponse(Message, tag=6):
    """The response to AppendEntries.

    With `success`, the follower's log matches the leader's below `next_index`. With `reset`, it does not match, and the leader
    should retry from `next_index`.
    """

    next_index: _Count
    round: _Count
    success: bool
    reset: bool


class InstallSnapshot(Message, tag=7):
    """Raft's InstallSnapshot message, carrying one chunk of the leader's snapshot. `number` is the chunk's sequence number;
    `index` and `snapshot_term` identify the last log entry that the snapshot covers.
    """

    index: _Count
    snapshot_term: _Count
    membership: bytes
    number: _Count
    data: bytes
    is_last: bool
    round: _Count


class InstallSnapshotResponse(Message, tag=8):
    """The response to InstallSnapshot: the follower expects chunk `next_number` of the snapshot at `index`."""

    index: _Count
    next_number: _Count
    round: _Count


class StaleTerm(Message, tag=9):
    """Tells the receiver that its term is older than the term in this message."""


class TimeoutNow(Message, tag=10):
    """Tells a fully caught-up follower to start an election immediately, to transfer leadership to it."""


AnyMessage = (
    PreVoteRequest
    | PreVoteResponse
    | VoteRequest
    | VoteResponse
    | AppendEntries
    | AppendEntriesResponse
    | InstallSnapshot
    | InstallSnapshotResponse
    | StaleTerm
    | TimeoutNow
)

_decode = msgspec.msgpack.Decoder(AnyMessage).decode


def encode_message(message: AnyMessage) -> bytes:
    return encode(message)


def decode_message(data: bytes) -> AnyMessage:
    """Decode and validate a Raft message. Raises StackdError("raft.message.malformed")."""
    try:
        message: AnyMessage = _decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as exc:
        raise StackdError("raft.message.malformed", f"cannot decode a Raft message of {len(data)} bytes: {exc}") from exc
    if isinstance(message, AppendEntries):
        _check_entries(message)
    return message


def _check_entries(message: AppendEntries) -> None:
    """Check that the entries have consecutive indexes, valid kinds, and non-decreasing terms up to the sender's term."""
    index, term = message.previous_index, message.previous_term
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term or entry.kind not in (Kind.ENTRY, Kind.MEMBERS):
            raise StackdError(
                "raft.message.malformed", f"entry {entry.index} in an AppendEntries message has an invalid index, term or kind"
            )
        term = entry.term
    if term > message.term:
        raise StackdError("raft.message.malformed", "an AppendEntries message contains entries from a future term")
