"""The record of a mirror, which keeps some volumes on two nodes (design/mirrors). `state.mirrors` has its queries."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.ids import NodeId
from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.values.mirrors import IncomingVolume, MirrorOrder, MirrorPhase, MirrorReport


class Mirror(Record, tag="mirror"):
    """A mirror. Like its volumes, it outlives its services and their stack. Users know it by those volumes."""

    needs_level: ClassVar[int] = 14

    id: str
    number: int
    """Unique in the cluster, from 1. It selects the device and the port."""
    order: MirrorOrder
    size_bytes: int
    """The size that it should have, which is never less than its order's. That follows once both nodes have reserved it."""
    phase_since: Instant
    volumes: tuple[str, ...] = ()
    incoming: tuple[IncomingVolume, ...] = ()
    outgoing: tuple[str, ...] = ()
    """Those of `volumes` that are becoming plain volumes again."""
    reports: tuple[MirrorReport, ...] = ()
    """The last report of each node that has a copy, also of one that the order no longer names."""
    incomplete_since: Instant = Instant(0)
    """The time since which it hasn't had two current copies, or 0 if it has."""
    is_planned: bool = False
    """That is due to its creation, a switch or a new size, and not to a failure."""
    is_disputed: bool = False
    """The record may be older than what the nodes have stored, so they get no order."""
    unheard: tuple[NodeId, ...] = ()
    """The nodes that haven't reported since the dispute began."""
    discarded: tuple[NodeId, ...] = ()
    """The nodes that should delete their copies."""
    moves_to: NodeId = NodeId("")
    """The node that a user has chosen as the primary, until it is."""
    is_switching: bool = False
    """The tasks must leave the primary, so that the other node can take over."""
    paired_at: Instant = Instant(0)
    """The time at which the secondary got that role."""

    @property
    def key(self) -> str:
        return self.id

    @property
    def is_retired(self) -> bool:
        """Return True if its volumes have left it, or were given up. The record remains as long as a node has a copy."""
        return not self.order.primary

    @property
    def is_whole(self) -> bool:
        return self.order.phase in (MirrorPhase.WHOLE, MirrorPhase.HANDING_OVER)

    @property
    def names(self) -> tuple[str, ...]:
        """Return the volumes that are in the mirror or are joining it."""
        return (*self.volumes, *(volume.name for volume in self.incoming))

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """Return the primary and, if there is one, the secondary."""
        return tuple(filter(None, (self.order.primary, self.order.secondary)))

    def report_of(self, node_id: NodeId) -> MirrorReport | None:
        """Return a node's last report, which may answer an earlier order."""
        return next((report for report in self.reports if report.node_id == node_id), None)

    def answer_of(self, node_id: NodeId) -> MirrorReport | None:
        """Return a node's report if it answers the present order."""
        report = self.report_of(node_id)
        return report if report is not None and report.order.epoch == self.order.epoch else None
