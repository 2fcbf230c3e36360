"""Replay a manager's Raft log and write the resulting state: `python applied.py DATA_DIR UNLOCK_KEY INDEX > state`.

Managers of different versions share one log. The upgrade test replays it with each version's own copy of this script, and
compares the states. The script therefore must not import other test modules.
"""

from __future__ import annotations

import sys
from pathlib import Path

from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.store import Store
from stackd.raft.backup import Content, content_of
from stackd.raft.frame import Kind
from stackd.raft.membership import Membership, decode_membership


def last_entry(data_dir: Path, unlock_key: str) -> int:
    """Return the index of the last entry in the manager's Raft log."""
    content = _content(data_dir, unlock_key)
    return max([content.position.index, *(entry.index for entry in content.entries)])


def state_at(data_dir: Path, unlock_key: str, index: int) -> bytes:
    """Return the state after applying the log up to `index`, encoded as a snapshot."""
    content = _content(data_dir, unlock_key)
    snapshot = b"".join(content.chunks)
    store = Store.restore(snapshot) if snapshot else Store()
    for entry in content.entries:
        if entry.index <= index:
            store.apply(entry.index, entry.body if entry.kind is Kind.ENTRY else b"")
    return b"".join(store.freeze().chunks())


def _content(data_dir: Path, unlock_key: str) -> Content:
    home = DataDir(data_dir)
    encoded = home.identity.membership
    initial = decode_membership(encoded) if encoded else Membership.sole(home.identity.node_id)
    return content_of(home.log, home.open_keys(unlock_key).log, initial)


if __name__ == "__main__":
    sys.stdout.buffer.write(state_at(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
