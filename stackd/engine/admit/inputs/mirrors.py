"""The reports about mirrors that the engine accepts."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.records import Record
from stackd.engine.state.values.mirrors import MirrorReport


class ReportMirrors(Record):
    """Report of all copies of mirrors that a node has. It has none of a mirror that isn't named."""

    node_id: NodeId
    reports: tuple[MirrorReport, ...]
    unknown: tuple[str, ...] = ()
    """The mirrors of which it has files, but can't say more yet."""
