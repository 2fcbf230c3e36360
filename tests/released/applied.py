"""The state that a manager of this version makes of its directory: `python applied.py DATA_DIR UNLOCK_KEY INDEX > state`.

Managers of several versions read the same log. Whether they come to the same state shows when each version applies its own.
"""

from __future__ import annotations

import sys
from pathlib import Path

from stackd.daemon.state.data_dir import Home
from stackd.raft.backup import Content, content_of
from stackd.raft.frame import Kind
from stackd.raft.membership import Membership, decode_membership

try:
    from stackd.engine.state.store import Store
except ModuleNotFoundError:  # the first release has it elsewhere
    from stackd.engine.store import Store


def last_entry(data_dir: Path, unlock_key: str) -> int:
    """Where the manager's log ends."""
    content = _content(data_dir, unlock_key)
    return max([content.position.index, *(entry.index for entry in content.entries)])


def state_at(data_dir: Path, unlock_key: str, index: int) -> bytes:
    """The state after the entry `index`, as a snapshot holds it."""
    content = _content(data_dir, unlock_key)
    snapshot = b"".join(content.chunks)
    store = Store.restore(snapshot) if snapshot else Store()
    for entry in content.entries:
        if entry.index <= index:
            store.apply(entry.index, entry.body if entry.kind is Kind.ENTRY else b"")
    return b"".join(store.freeze().chunks())


def _content(data_dir: Path, unlock_key: str) -> Content:
    home = Home(data_dir)
    told = home.identity.membership
    initial = decode_membership(told) if told else Membership.sole(home.identity.node_id)
    return content_of(home.log, home.open_keys(unlock_key).log, initial)


if __name__ == "__main__":
    sys.stdout.buffer.write(state_at(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
