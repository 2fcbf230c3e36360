"""Copies volumes into a serving mirror and out of it. `passes` finishes a move once the cluster has accepted it."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from stackd.agent.executor.volume_files import DATA
from stackd.agent.mirrors import places, users
from stackd.agent.mirrors.helper import steps
from stackd.agent.mirrors.helper.client import in_helper
from stackd.agent.mirrors.memberships import Membership, Stage
from stackd.agent.mirrors.table import FailedMove, LocalMirror, describe_error, unavailable
from stackd.agent.mirrors.volumes import NO_ROOM, NodeVolumes, check_room_inside, check_room_outside
from stackd.base.errors import StackdError
from stackd.util.shielding import in_thread

log = logging.getLogger(__name__)

RETRY_SECONDS = 30.0

_POLL_SECONDS = 0.05


class Moves:
    """The moves of one pass. `must_wait` returns True, and asks for another pass, if a task uses one of some volumes."""

    def __init__(
        self,
        volumes: NodeVolumes,
        mirror: LocalMirror,
        root: Path,
        must_wait: Callable[[Collection[str]], bool],
        publish: Callable[[], None],
    ) -> None:
        self._volumes = volumes
        self._table = volumes.table
        self._memberships = volumes.table.memberships
        self._mirror = mirror
        self._root = root
        self._must_wait = must_wait
        self._publish = publish

    async def run(self) -> None:
        """Carry out the moves, or note why they have failed. Tasks may then use the volumes where they are."""
        mirror = self._mirror
        if mirror.failed_move is not None and time.monotonic() < mirror.failed_move.retry_at:
            return
        try:
            joining = await self._accept_without_copy()
            leaving = [name for name in mirror.outgoing if name in mirror.bound]
            if not mirror.has_room:  # once, so that it doesn't lengthen the stop
                await self._check_room(joining, leaving)
                mirror.has_room = True
            if mirror.failed_move is not None and mirror.failed_move.lacks_room:
                mirror.failed_move = None
            if self._must_wait([*joining, *leaving]):
                return
            mirror.failed_move = None
            self._publish()
            await self._move_in(joining)
            for name in leaving:
                await self._move_out(name)
        except (StackdError, OSError) as error:
            lacks_room = isinstance(error, StackdError) and error.code == NO_ROOM
            mirror.failed_move = FailedMove(describe_error(error), time.monotonic() + RETRY_SECONDS, lacks_room)
            mirror.has_room = False
            mirror.due.set()  # an outgoing volume has to be bound again
            log.warning("failed to move a volume: mirror=%s error=%s", mirror.name, mirror.failed_move.error)

    async def _accept_without_copy(self) -> list[str]:
        """Create the volumes that start empty, accept those that the mirror already has, and return the others."""
        mirror = self._mirror
        joining = []
        for name, source in mirror.incoming.items():
            if self._table.has_arrived(mirror, name):
                continue
            place = self._volumes.place_of(name)
            is_here = source == self._table.node_id
            if name in mirror.inside and not (is_here and await asyncio.to_thread(places.has_files, place)):
                mirror.accepted.add(name)
            elif not source:
                await self._create(name)
                mirror.accepted.add(name)
            elif not is_here:
                raise unavailable(f"cannot copy volume {name} into its mirror: its data is on another node")
            elif not await asyncio.to_thread(places.is_plain, place):
                raise unavailable(f"cannot copy volume {name} into its mirror: it is missing from this node's disk")
            else:
                joining.append(name)
        return joining

    async def _create(self, name: str) -> None:
        await self._memberships.set(name, Membership(self._mirror.name, Stage.INSIDE))
        owner = await asyncio.to_thread((await self._volumes.make_plain(name)).stat)  # Docker may map users
        await self._volumes.clear_place(name)
        await in_helper(steps.create_volume, str(self._root), name, (owner.st_uid, owner.st_gid))
        self._mirror.inside.append(name)

    async def _check_room(self, joining: list[str], leaving: list[str]) -> None:
        if joining:
            what = f"the data of {', '.join(joining)}"
            await check_room_inside(map(self._volumes.place_of, joining), self._root, what)
        if leaving:
            await check_room_outside(self._root, leaving, Path(self._volumes.directory))

    async def _move_in(self, names: list[str]) -> None:
        """Copy all of the volumes or none. One that is reported must stay unchanged, and would block its service."""
        tokens = {name: secrets.token_hex(8) for name in names}
        try:
            for name in names:
                await self._memberships.set(name, Membership(self._mirror.name, Stage.ARRIVING, tokens[name]))
            for name in names:
                await self._copy_in(name, tokens[name])
        except StackdError, OSError:
            for name in names:
                await self._memberships.set(name, None)
                with suppress(OSError):  # a later pass does it
                    await in_helper(steps.discard, str(self._root), steps.ARRIVED, name)
            raise
        self._mirror.arrived |= tokens

    async def _copy_in(self, name: str, token: str) -> None:
        place = self._volumes.place_of(name)
        await self._end_transfers(name)
        if found := await asyncio.to_thread(users.find_containers, place / DATA):
            raise unavailable(f"cannot copy volume {name} into its mirror while {found[0]} has it mounted")
        try:
            if name in self._mirror.inside:
                await self._displace(name)
            began = time.monotonic()
            await in_helper(steps.copy_in, str(self._root), name, str(place), token)
        except OSError as error:
            raise unavailable(f"cannot copy volume {name} into its mirror: {error}") from error
        log.info("copied a volume into its mirror: volume=%s seconds=%.1f", name, time.monotonic() - began)

    async def _displace(self, name: str) -> None:
        """Turn what the mirror has kept under an incoming volume's name into a stale plain volume."""
        folder = await self._volumes.new_spare(name)
        await in_thread(partial(places.retire, folder, None))
        await in_helper(steps.keep_outside, str(self._root), name, str(folder.parent))
        await in_helper(steps.discard, str(self._root), steps.VOLUMES, name)
        self._mirror.inside.remove(name)
        log.warning("moved older data out of a mirror: volume=%s to=%s", name, folder.parent.name)

    async def _move_out(self, name: str) -> None:
        mirror = self._mirror
        place = self._volumes.place_of(name)
        mirror.bound -= {name}
        await self._end_transfers(name)
        if found := await asyncio.to_thread(users.find_containers, self._root / steps.VOLUMES / name / DATA):
            raise unavailable(f"cannot copy volume {name} out of its mirror while {found[0]} has it mounted")
        began = time.monotonic()
        try:
            await in_thread(partial(places.unbind, self._root, name))
            await in_helper(steps.copy_out, str(self._root), name, str(place))
            await in_thread(partial(places.accept_copy, place))
        except OSError as error:
            raise unavailable(f"cannot copy volume {name} out of its mirror: {error}") from error
        await self._memberships.set(name, Membership(mirror.name, Stage.MOVED_OUT))
        log.info("copied a volume out of its mirror: volume=%s seconds=%.1f", name, time.monotonic() - began)

    async def _end_transfers(self, name: str) -> None:
        """End a volume's backup or restore, for which the stopped service would have to wait."""
        transfers = self._table.transfers(name)
        while transfers.is_active:
            transfers.interrupt(f"volume {name} is moving into or out of its mirror")
            await asyncio.sleep(_POLL_SECONDS)
