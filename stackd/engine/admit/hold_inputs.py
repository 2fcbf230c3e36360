"""The engine's command by which a backup or a move takes its turn among the members of a replicated system."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.ids import NodeId
from stackd.base.records import Record


class HoldCopy(Record):
    """Command to count the users of a copy as missing, because they are about to be paused or stopped, or to end that."""

    needs_level: ClassVar[int] = 8

    name: str
    node: NodeId
    token: int = 0
    is_held: bool = True
    is_backup: bool = False
