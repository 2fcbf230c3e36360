"""The replicated state machine of the Raft simulation: a key-value table and a digest of its whole history.

The digest chains all applied entries, including across snapshots, so any divergence between two members shows in it.
"""

from __future__ import annotations

import hashlib

import msgspec

from stackd.raft.entry import Entry


class Put(msgspec.Struct, frozen=True, array_like=True):
    """A command that sets a key. Each `value` is unique, so it also identifies the command.

    `padding` makes the entry larger, and `level` is the feature level required to read it.
    """

    key: str
    value: str
    padding: bytes = b""
    level: int = 1


class _Content(msgspec.Struct, array_like=True):
    index: int
    digest: bytes
    table: dict[str, str]
    level: int
    padding: bytes


_decode_put = msgspec.msgpack.Decoder(Put).decode
_decode_content = msgspec.msgpack.Decoder(_Content).decode
encode = msgspec.msgpack.Encoder().encode


def read_command(entry: Entry) -> Put | None:
    """Decode the command in an entry, or return None for an empty entry."""
    return _decode_put(entry.data) if entry.data else None


class Machine:
    """The key-value state after applying entry `index`."""

    def __init__(self, snapshot: bytes | None) -> None:
        content = _decode_content(snapshot) if snapshot else _Content(0, b"", {}, 1, b"")
        self.index, self.digest, self.table = content.index, content.digest, content.table
        self.level = content.level
        """Highest feature level of any applied command."""

    def apply(self, entry: Entry) -> Put | None:
        """Apply an entry and return its command, or None for an empty entry."""
        chained = self.digest + entry.index.to_bytes(8, "little") + entry.term.to_bytes(8, "little") + entry.data
        self.digest = hashlib.blake2b(chained, digest_size=16).digest()
        self.index = entry.index
        command = read_command(entry)
        if command is None:
            return None
        self.table[command.key] = command.value
        self.level = max(self.level, command.level)
        return command

    def snapshot(self, padding_bytes: int) -> bytes:
        """Encode the state, with padding so that sending it takes several chunks."""
        return encode(_Content(self.index, self.digest, self.table, self.level, bytes(padding_bytes)))
