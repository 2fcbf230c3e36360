"""One pass over a mirror: it binds the volumes that the assignment lists, and starts their moves (design/mirrors).

The cluster's list commits each move. The node first makes a complete copy, keeps tasks off both, and reports it. It gives up
the original only once the list has changed, so a move that is called off loses nothing either.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path

from stackd.agent.mirrors import places
from stackd.agent.mirrors.helper import steps
from stackd.agent.mirrors.helper.client import in_helper
from stackd.agent.mirrors.memberships import Membership, Stage
from stackd.agent.mirrors.moves import Moves
from stackd.agent.mirrors.table import LocalMirror, describe_error
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.base.errors import StackdError
from stackd.util.shielding import in_thread


class MirrorPass:
    """One pass. Its caller holds `mirror.changing`, and interrupts it when the assignment or the copy changes.

    `is_used` says whether a task has a volume, and `publish` makes the node's tasks and its report follow the mirror.
    """

    def __init__(
        self, volumes: NodeVolumes, mirror: LocalMirror, is_used: Callable[[str], bool], publish: Callable[[], None]
    ) -> None:
        self.awaited: set[str] = set()
        """The volumes whose tasks must stop before another pass can go on."""
        self._volumes = volumes
        self._table = volumes.table
        self._memberships = volumes.table.memberships
        self._mirror = mirror
        self._is_used = is_used
        self._publish = publish

    async def run(self) -> None:
        """Do all that can be done now. Raises StackdError or OSError."""
        mirror = self._mirror
        order = mirror.order
        root = mirror.root if mirror.is_chosen or order is None else None  # any other copy is about to be unmounted
        has_junk = False
        if mirror.mount_point is not None:
            mirror.bound = await asyncio.to_thread(places.bound_volumes, mirror.mount_point)
        if root is not None:
            mirror.inside, mirror.arrived, has_junk = await in_helper(steps.survey, str(root))
        if order is not None:
            await self._follow_list(is_primary=order.primary == self._table.node_id)
        if root is None or not mirror.is_chosen:
            mirror.error = ""
            return
        mirror.error = await self._bind_all(root)
        self._publish()
        if has_junk:
            await in_helper(steps.clean, str(root))
        for name in mirror.arrived.keys() - {*mirror.listed, *mirror.incoming}:
            await in_helper(steps.discard, str(root), steps.ARRIVED, name)
        await Moves(self._volumes, mirror, root, self._must_wait, self._publish).run()

    def _must_wait(self, names: Collection[str]) -> bool:
        used = set(filter(self._is_used, names))
        self.awaited |= used
        return bool(used)

    async def _follow_list(self, *, is_primary: bool) -> None:
        """Commit the moves that the cluster has accepted, and undo those that it has called off."""
        mirror = self._mirror
        for name in sorted(self._table.volumes_of(mirror)):
            stage = self._memberships.stage_of(name)
            if name in mirror.outgoing and stage is Stage.MOVED_OUT and is_primary and await self._is_plain(name):
                continue
            if name in mirror.listed:
                await self._memberships.set(name, Membership(mirror.name, Stage.INSIDE))
                if mirror.mount_point is None and self._volumes.directory:
                    await self._move_aside(name)
            elif stage is Stage.INSIDE and is_primary and not mirror.is_chosen:
                continue  # a request to delete it has to wait for the filesystem
            elif name not in mirror.incoming or (stage is not Stage.ARRIVING and await self._is_plain(name)):
                await self._let_go(name, stage)

    async def _is_plain(self, name: str) -> bool:
        return await asyncio.to_thread(places.is_plain, self._volumes.place_of(name))

    async def _move_aside(self, name: str) -> None:
        """Retire the plain volume on a node that doesn't serve, so that it can't pass for the current data later."""
        if await asyncio.to_thread(places.has_files, self._volumes.place_of(name)) and not self._must_wait([name]):
            await self._volumes.clear_place(name)

    async def _let_go(self, name: str, stage: Stage | None) -> None:
        """Leave an unlisted volume to the executor. The mirror keeps its data."""
        mirror = self._mirror
        if stage is not Stage.ARRIVING and mirror.mount_point is not None:
            if name in mirror.bound and self._must_wait([name]):
                return
            mirror.bound -= {name}
            await in_thread(partial(places.unbind, mirror.mount_point, name))
        await self._volumes.forget(name)

    async def _bind_all(self, root: Path) -> str:
        """Bind each listed volume that can be, and return the first error, or ""."""
        mirror = self._mirror
        errors = []
        for name in mirror.listed:
            if name in mirror.bound or self._memberships.stage_of(name) is Stage.MOVED_OUT:
                continue
            if name not in mirror.inside and name not in mirror.arrived:
                errors.append(f"volume {name} is missing from the mirror's filesystem")
                continue
            try:
                await self._volumes.bind(mirror, root, name)
            except (StackdError, OSError) as error:
                errors.append(f"cannot mount volume {name}: {describe_error(error)}")
        return next(iter(errors), "")
