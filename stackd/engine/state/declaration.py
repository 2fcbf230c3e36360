"""The record of what the cluster file has declared (design/052)."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.records import Pairs, Record
from stackd.engine.state.values import FileKey, Role

RECOVERY = "(recovery)"
"""Stands for the recovery key where keys are listed by environment. No environment can have this name."""


class DeclaredNode(Record):
    """An entry under `nodes`. `listed_id` is the ID in the file, and `node_id` that of the node that was bound to it."""

    name: str
    labels: Pairs = ()
    role: Role = Role.WORKER
    listed_id: str = ""
    node_id: NodeId = NodeId("")


class Declaration(Record):
    """The cluster file as it was last applied.

    `owned` has the path of each entry, with a fingerprint of what was then stored for it. `recovery_keys` decrypt the file's
    secrets, and no stack's. The last one is current.
    """

    owned: Pairs = ()
    nodes: tuple[DeclaredNode, ...] = ()
    recovery_keys: tuple[FileKey, ...] = ()
