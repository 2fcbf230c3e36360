"""A node's knowledge of its mirrors and their volumes, which decides whether a task may start."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
from weakref import WeakValueDictionary

from stackd.agent.mirrors.memberships import Membership, Memberships, Stage
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import NodeId
from stackd.engine.state.values.mirrors import MirrorAssignment, MirrorOrder


class Contents(NamedTuple):
    """The part of a `MirrorReport` that is about volumes."""

    volumes: tuple[str, ...] = ()
    moved_out: tuple[str, ...] = ()
    error: str = ""
    is_measuring: bool = False


def unavailable(reason: str) -> TaskFault:
    return TaskFault("agent.mirror.unavailable", reason, retry=Retry.LATER)


def describe_error(error: StackdError | OSError) -> str:
    if isinstance(error, OSError):
        return str(error)
    return f"{error.message}; {error.hint}" if error.hint else error.message


class FailedMove(NamedTuple):
    """The failure of the last move in or out. `retry_at` is a monotonic time."""

    error: str
    retry_at: float
    lacks_room: bool


class Interruptions:
    """Blocks of work that another coroutine can end."""

    def __init__(self) -> None:
        self._reasons: dict[asyncio.Timeout, str] = {}

    @property
    def is_active(self) -> bool:
        return bool(self._reasons)

    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        """Run a block that raises TaskFault if it is interrupted, even at its very end."""
        scope = asyncio.timeout(None)
        self._reasons[scope] = ""
        try:
            async with scope:
                yield
        except TimeoutError:
            if not scope.expired():
                raise
        finally:
            reason = self._reasons.pop(scope)
        if reason:
            raise unavailable(reason)

    def interrupt(self, reason: str) -> None:
        for scope, earlier in self._reasons.items():
            if not earlier:
                self._reasons[scope] = reason
                scope.reschedule(0)


@dataclass(slots=True)
class LocalMirror:
    """One mirror on this node."""

    name: str
    assignment: MirrorAssignment | None = None
    mount_point: Path | None = None
    """None while it isn't mounted."""
    is_serving: bool = False
    is_frozen: bool = False
    is_chosen: bool = False
    """`may_start_task` holds."""
    bound: frozenset[str] = frozenset()
    inside: list[str] = field(default_factory=list)
    arrived: dict[str, str] = field(default_factory=dict)
    """These two are from `steps.survey`."""
    accepted: set[str] = field(default_factory=set)
    """The incoming volumes that are inside, and need no copy."""
    error: str = ""
    has_room: bool = False
    """The volumes that have to move were measured, and fit."""
    failed_move: FailedMove | None = None
    due: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the mirror needs a pass."""
    changing: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held during each change of the binds, and each use of `work`."""
    passes: Interruptions = field(default_factory=Interruptions)
    lookups: Interruptions = field(default_factory=Interruptions)
    """The short calls, which must not wait for the end of a freeze."""

    def forget_filesystem(self) -> None:
        """Drop all that another node may change once the filesystem is unmounted here."""
        self.mount_point = self.failed_move = None
        self.has_room = False
        self.bound = frozenset()
        self.inside, self.arrived, self.accepted = [], {}, set()

    @property
    def root(self) -> Path | None:
        """Return the mount point if the filesystem may be touched."""
        return self.mount_point if self.is_serving else None

    @property
    def order(self) -> MirrorOrder | None:
        return None if self.assignment is None else self.assignment.order

    @property
    def listed(self) -> tuple[str, ...]:
        return () if self.assignment is None else self.assignment.volumes

    @property
    def incoming(self) -> dict[str, NodeId]:
        """Return the source of each volume that joins the mirror."""
        joining = () if self.assignment is None else self.assignment.incoming
        return {volume.name: volume.source for volume in joining if volume.name not in self.listed}

    @property
    def outgoing(self) -> tuple[str, ...]:
        return () if self.assignment is None else self.assignment.outgoing


class MirrorTable:
    """The mirrors of one node."""

    def __init__(self, node_id: NodeId, file: Path | None = None) -> None:
        self.node_id = node_id
        self.mirrors: dict[str, LocalMirror] = {}
        self.memberships = Memberships(file)
        self._transfers: WeakValueDictionary[str, Interruptions] = WeakValueDictionary()

    def transfers(self, volume: str) -> Interruptions:
        """Return the backups and restores of a volume."""
        return self._transfers.setdefault(volume, Interruptions())

    @property
    def is_empty(self) -> bool:
        return not self.mirrors and not self.memberships.by_volume

    def mirrored_names(self) -> set[str]:
        """Return the volumes that the executor's directory doesn't have, or that must not change there."""
        listed = (name for mirror in self.mirrors.values() for name in (*mirror.listed, *mirror.bound))
        return {*listed, *self.memberships.by_volume}

    def volumes_of(self, mirror: LocalMirror) -> set[str]:
        return {*mirror.listed, *mirror.bound, *self.memberships.volumes_of(mirror.name)}

    def has_arrived(self, mirror: LocalMirror, volume: str) -> bool:
        """Return True if a mirror has a copy of a plain volume that hasn't changed since."""
        token = mirror.arrived.get(volume, "")
        return self.memberships.by_volume.get(volume) == Membership(mirror.name, Stage.ARRIVING, token)

    def contents(self, mirror: LocalMirror) -> Contents:
        """Describe a mirror's volumes. An unlisted one may be outdated, so it counts only while the cluster has no list."""
        present = {*mirror.inside, *mirror.arrived}
        volumes = {name for name in present if name in mirror.listed or self.has_arrived(mirror, name)} | mirror.accepted
        if mirror.order is None:
            volumes.update(mirror.inside)
        moved_out = (name for name in mirror.outgoing if self.memberships.stage_of(name) is Stage.MOVED_OUT)
        error = mirror.error or ("" if mirror.failed_move is None else mirror.failed_move.error)
        is_measuring = bool(mirror.incoming or mirror.outgoing) and not mirror.has_room and mirror.failed_move is None
        return Contents(tuple(sorted(volumes)), tuple(sorted(moved_out)), error, is_measuring)

    def mirror_of(self, volume: str) -> LocalMirror | None:
        return next((mirror for mirror in self.mirrors.values() if volume in self.volumes_of(mirror)), None)

    def serving(self, volume: str) -> tuple[LocalMirror, Path]:
        """Return the mirror from which a volume is bound, and its mount point. Raises TaskFault unless it can be used."""
        mirror = self.mirror_of(volume)
        if mirror is None or mirror.root is None or volume not in mirror.bound:
            raise unavailable(
                f"volume {volume} can't be used here: the node waits for {self._obstacle(volume, is_mirrored=True)}"
            )
        return mirror, mirror.root

    def obstacle(self, volumes: Iterable[str], mirrored: Collection[str]) -> str:
        """Return what a task with these volumes waits for, or "". `mirrored` are those that its assignment calls mirrored."""
        obstacles = (self._obstacle(name, is_mirrored=name in mirrored) for name in volumes)
        return next(filter(None, obstacles), "")

    def _obstacle(self, volume: str, *, is_mirrored: bool) -> str:
        moving_in = f"volume {volume} to be copied into its mirror"
        mirror = self.mirror_of(volume)
        stage = self.memberships.stage_of(volume)
        if mirror is None and stage is None and not is_mirrored:
            return moving_in if any(self._must_move_in(one, volume) for one in self.mirrors.values()) else ""
        if mirror is None or mirror.order is None:
            return f"a manager's order about the mirror of volume {volume}"
        if stage is Stage.MOVED_OUT or (volume in mirror.outgoing and mirror.failed_move is None):
            return f"volume {volume} to be copied out of its mirror"
        if volume not in mirror.listed:
            return moving_in if volume in mirror.incoming else f"volume {volume} to leave its mirror"
        if mirror.is_frozen:
            return f"the mirror of volume {volume} to take writes again"
        if not mirror.is_chosen:
            return f"this node to serve the mirror of volume {volume}"
        if volume not in mirror.bound or stage is not Stage.INSIDE:
            cause = f" ({mirror.error})" if mirror.error else ""
            return f"volume {volume} to be mounted from its mirror{cause}"
        return ""

    def _must_move_in(self, mirror: LocalMirror, volume: str) -> bool:
        """Return False while tasks may go on using an incoming volume where it is."""
        if volume not in mirror.incoming:
            return False
        return mirror.incoming[volume] != self.node_id or (mirror.is_chosen and mirror.failed_move is None)
