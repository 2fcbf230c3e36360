"""The messages between the leader and the nodes about a mirror: a service's volumes on two nodes (design/mirrors).

The leader decides, and each decision is a `MirrorOrder` with a higher epoch. A node stores the order durably before it acts on
it, ignores older ones, and reports what it then sees. So a report proves that its node follows no earlier order any more.
"""

from __future__ import annotations

import enum

from stackd.base.ids import NodeId
from stackd.base.records import Record


class MirrorPhase(enum.StrEnum):
    """The steps through which a mirror goes, in their usual order. CHOOSING is followed by ALONE."""

    CREATING = "creating"
    """The primary makes an empty copy. No task has used the mirror yet."""
    ALONE = "alone"
    """The primary confirms writes by itself. The secondary keeps what it has, in case the primary is lost."""
    PREPARING = "preparing"
    """As before, while the secondary gets ready to be overwritten."""
    CATCHING_UP = "catching-up"
    """The copies are connected, and the primary sends what the secondary lacks."""
    WHOLE = "whole"
    """Both copies are current. The kernel freezes the writes if the link breaks."""
    HANDING_OVER = "handing-over"
    """As before, while the primary unmounts its copy for a planned switch."""
    CHOOSING = "choosing"
    """Both nodes cut the link and report, so that the leader can choose a copy that has every confirmed write."""


class MirrorOrder(Record):
    """One decision of the leader. `secondary` is "" while no node can hold the second copy."""

    epoch: int
    phase: MirrorPhase
    primary: NodeId
    secondary: NodeId
    size_bytes: int
    was_whole: bool = False
    """While CHOOSING: the secondary had caught up before the link ended."""
    compares_all: bool = True
    """The next catching up compares every block, and not just those that DRBD has marked as changed."""


class Disk(enum.StrEnum):
    """The condition of a node's copy."""

    ABSENT = "absent"
    """Its files don't exist, or can't be read."""
    FAILED = "failed"
    """The device still exists, but DRBD has dropped the disk."""
    INCONSISTENT = "inconsistent"
    """It is blank, or partly overwritten."""
    CONSISTENT = "consistent"
    """It has the data of some moment, but was detached since, as by a reboot."""
    UP_TO_DATE = "up-to-date"
    """It is attached, and has taken every write that reached it."""


class Link(enum.StrEnum):
    """The connection between the copies, as one node sees it."""

    DOWN = "down"
    """There is none, and the kernel doesn't try to make one."""
    WAITING = "waiting"
    SYNCING = "syncing"
    """Connected, but the copies may differ."""
    IN_SYNC = "in-sync"
    """Connected, and both disks are up to date."""
    DEGRADED = "degraded"
    """Connected, but one of the disks has failed."""


class CopyState(Record):
    """A node's view of its copy: in the kernel if it is attached, and otherwise in DRBD's metadata."""

    disk: Disk = Disk.ABSENT
    link: Link = Link.DOWN
    size_bytes: int = 0
    is_attached: bool = False
    is_blank: bool = False
    """Its metadata is new, so DRBD will compare every block."""
    is_ahead: bool = False
    """It is consistent, and DRBD has begun a new data generation on it that the other copy lacks."""
    is_primary: bool = False
    is_frozen: bool = False
    """The kernel holds back all writes."""
    is_mounted: bool = False
    has_users: bool = False
    """A process uses its files, and hasn't been sent SIGKILL."""
    last_resync: str = ""
    """While IN_SYNC: DRBD's ID of the last resynchronization that this node has finished."""

    @property
    def is_serving(self) -> bool:
        return self.disk is Disk.UP_TO_DATE and self.is_primary and self.is_mounted and not self.is_frozen

    def is_prepared_for(self, order: MirrorOrder) -> bool:
        """Return True if a secondary can be connected. One that was detached may have changed without DRBD's knowledge."""
        if not self.is_attached or self.link is not Link.DOWN or self.size_bytes != order.size_bytes:
            return False
        return self.is_blank or not (order.compares_all or self.is_ahead)


class MirrorReport(Record):
    """A node's look at its copy, taken after it had stored `order` and had ended every step of earlier orders."""

    mirror: str
    node_id: NodeId
    order: MirrorOrder
    copy: CopyState
    error: str = ""
    """The reason why the node can't follow the order, or ""."""
    volumes: tuple[str, ...] = ()
    """The volumes that are durably in the mirror's filesystem. Only a node that has it mounted knows them."""
    reserved_bytes: int = 0
    """The size of the copy's file, which is ahead of the mirror's size while that is being raised."""
    used_bytes: int = 0
    synced_percent: int = 0
    moved_out: tuple[str, ...] = ()
    """The outgoing volumes that are durably plain volumes on this node."""
    number: int = 0
    assigned_volumes: tuple[str, ...] = ()
    """With `number`, a part of the assignment that came with `order`, from which the leader can re-create a lost record."""
    is_measuring: bool = False
    """The node has yet to find out whether the incoming or outgoing volumes fit, so their tasks needn't stop."""
    volume_error: str = ""
    """The reason why the node can't mount or move the volumes in the mirror's filesystem, or ""."""

    @property
    def any_error(self) -> str:
        return self.error or self.volume_error

    @property
    def move_error(self) -> str:
        """Return why a primary can't move volumes. Trouble with the link to the other copy is no obstacle."""
        return self.volume_error if self.copy.is_serving else self.any_error


class IncomingVolume(Record):
    """A volume that joins a mirror. Its data is the plain volume on `source`. With "", it starts empty."""

    name: str
    source: NodeId = NodeId("")


class MirrorAssignment(Record):
    """All that a node needs to keep its copy of a mirror."""

    mirror: str
    number: int
    """Unique in the cluster. It selects the device and the port."""
    order: MirrorOrder | None
    """None while the leader's record may be outdated. The node then only reports."""
    address: str = ""
    peer_address: str = ""
    """Both addresses are inside the WireGuard tunnel."""
    secret: str = ""
    reserve_bytes: int = 0
    volumes: tuple[str, ...] = ()
    """The volumes that are in the mirror. The node never creates one of these."""
    incoming: tuple[IncomingVolume, ...] = ()
    outgoing: tuple[str, ...] = ()
    """The volumes that the primary turns into plain volumes again."""
    removes_files: bool = False
    """The node deletes its copy. Without this, a copy that no order names is only detached."""

    def __repr__(self) -> str:
        return f"MirrorAssignment(mirror={self.mirror!r}, order={self.order!r})"
