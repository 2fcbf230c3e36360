"""The volumes inside a node's mirrors, as the loop that runs the mirrors' devices sees them (design/mirrors).

No call waits for a frozen filesystem or for a copy. Each mirror has a worker for that, which makes a pass when one is due.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Protocol

from stackd.agent.mirrors import places, users
from stackd.agent.mirrors.next_action import may_start_task
from stackd.agent.mirrors.passes import MirrorPass
from stackd.agent.mirrors.table import Contents, LocalMirror, describe_error
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.base.errors import StackdError
from stackd.engine.state.values.mirrors import CopyState, MirrorAssignment, MirrorOrder
from stackd.util.retry import Backoff, wait_event
from stackd.util.shielding import in_thread
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

POLL_SECONDS = 0.1
"""Interval at which a waiting move looks whether its volumes are still in use."""

RETRY_FIRST_SECONDS = 0.5
RETRY_MAX_SECONDS = 5.0

WORK_END_SECONDS = 1.0
"""Time for which `release` waits for the daemon's own interrupted work."""


class NodeTasks(Protocol):
    """The node's tasks."""

    on_lease_end: Callable[[], object]

    @property
    def has_lease(self) -> bool: ...

    def has_mounted(self, volume: str) -> bool:
        """Return True if a task has a volume mounted, or is mounting it."""
        ...

    def explain_kill(self, volumes: Collection[str], reason: str) -> None:
        """Tell the started tasks that use some volumes why they are about to be killed."""
        ...

    def follow_mirrors(self) -> None:
        """Make the waiting tasks and the inventory look at the mirrors again."""
        ...


class MirrorFiles:
    """Binds, moves and frees the volumes of a node's mirrors. Its workers run in `group`."""

    def __init__(self, volumes: NodeVolumes, tasks: NodeTasks, group: asyncio.TaskGroup) -> None:
        self.on_change: Callable[[], object] = bool
        """Called when the `contents` of a mirror may have changed."""
        self._volumes = volumes
        self._table = volumes.table
        self._tasks = tasks
        self._group = group
        self._workers: dict[str, asyncio.Task[None]] = {}
        self._published: dict[str, object] = {}
        self._killed_for_lease: set[str] = set()
        tasks.on_lease_end = self._kill_frozen

    def assign(self, assignments: Sequence[MirrorAssignment]) -> None:
        """Follow the complete list of a session's message."""
        by_name = {assignment.mirror: assignment for assignment in assignments}
        wanted = (name for name, assignment in by_name.items() if not assignment.removes_files)
        for name in sorted({*wanted, *self._table.mirrors}):
            mirror = self._mirror(name)
            before = _plan_of(mirror)
            mirror.assignment = by_name.get(name)
            if _plan_of(mirror) != before:
                mirror.accepted.clear()
                mirror.has_room = False
                mirror.failed_move = None
                self._start_over(mirror)

    def follow(self, name: str, order: MirrorOrder | None, copy: CopyState, mount_point: Path) -> None:
        """Follow a look at a copy. `order` is the stored one, or None while the node may only look."""
        mirror = self._mirror(name)
        before = _condition_of(mirror)
        mirror.mount_point = mount_point if copy.is_mounted else None
        mirror.is_serving = copy.is_serving
        mirror.is_frozen = copy.is_frozen
        mirror.is_chosen = order is not None and may_start_task(order, self._table.node_id, copy)
        if _condition_of(mirror) == before:
            return
        if not mirror.is_serving:
            mirror.lookups.interrupt("the mirror has stopped serving on this node")
        if mirror.mount_point is None:
            mirror.forget_filesystem()
        if not mirror.is_frozen:
            self._killed_for_lease.discard(name)
        self._start_over(mirror)
        self._kill_frozen()

    def contents(self, name: str) -> Contents:
        mirror = self._table.mirrors.get(name)
        return Contents() if mirror is None else self._table.contents(mirror)

    async def has_users(self, mount_point: Path) -> bool:
        """Return True if a process uses the files of a mirror, and hasn't been sent SIGKILL. It reads all of /proc."""
        return bool(await _detached(users.find_living_users, mount_point))

    async def kill_users(self, name: str, mount_point: Path) -> None:
        """Send SIGKILL to every process that uses a mirror's files. Raises OSError."""
        mirror = self._mirror(name)
        self._stop_serving(mirror)
        await self._kill(mirror, mount_point, "this node no longer serves the mirror of its volumes")

    async def release(self, name: str, mount_point: Path) -> str:
        """Unbind a mirror's volumes ahead of its unmount. Return "", or else who still uses it. Raises OSError."""
        mirror = self._mirror(name)
        self._stop_serving(mirror)
        try:
            await asyncio.wait_for(mirror.changing.acquire(), WORK_END_SECONDS)
        except TimeoutError:
            return "stackd is still ending its own work on the files"
        try:
            if found := await _detached(users.find_users, mount_point):
                return f"{found[0]} still uses its files"
            mirror.forget_filesystem()
            await in_thread(lambda: places.unbind(mount_point))
        finally:
            mirror.changing.release()
        self._publish(mirror)
        return ""

    async def forget(self, name: str) -> None:
        """Leave the names of a mirror's volumes to the executor, before its unmounted copy is deleted. Raises OSError."""
        if self._table.mirrors.pop(name, None) is not None:
            self._published.pop(name, None)
            worker = self._workers.pop(name)
            worker.cancel()
            await asyncio.wait([worker])
        try:
            for volume in self._table.memberships.volumes_of(name):
                await self._volumes.forget(volume)
        except StackdError as error:
            raise OSError(error.message) from error
        self._tasks.follow_mirrors()

    def _mirror(self, name: str) -> LocalMirror:
        if name not in self._table.mirrors:
            mirror = self._table.mirrors[name] = LocalMirror(name)
            self._workers[name] = self._group.create_task(self._work(mirror), name=f"files of mirror {name}")
        return self._table.mirrors[name]

    def _start_over(self, mirror: LocalMirror) -> None:
        mirror.passes.interrupt("the mirror has changed")
        mirror.due.set()
        self._publish(mirror)

    def _stop_serving(self, mirror: LocalMirror) -> None:
        """Keep new tasks off a mirror, and end the daemon's own use of it, whose writes may no longer count."""
        reason = "the mirror has stopped serving on this node"
        mirror.is_serving = mirror.is_chosen = False
        mirror.lookups.interrupt(reason)
        mirror.passes.interrupt(reason)
        for volume in self._table.volumes_of(mirror):
            self._table.transfers(volume).interrupt(f"the mirror of volume {volume} has stopped serving on this node")
        self._publish(mirror)

    def _publish(self, mirror: LocalMirror) -> None:
        volumes = sorted({*self._table.volumes_of(mirror), *mirror.incoming})
        obstacles = [(name, self._table.obstacle([name], ())) for name in volumes]
        state = (self._table.contents(mirror), obstacles, mirror.bound)
        if state != self._published.get(mirror.name):
            self._published[mirror.name] = state
            self._tasks.follow_mirrors()
            self.on_change()

    def _kill_frozen(self) -> None:
        """Kill the users of each frozen mirror if the lease has ended. They could answer with what another node has changed."""
        if self._tasks.has_lease:
            return
        for mirror in self._table.mirrors.values():
            if mirror.is_frozen and mirror.mount_point is not None and mirror.name not in self._killed_for_lease:
                self._killed_for_lease.add(mirror.name)
                self._group.create_task(self._kill_for_lease(mirror, mirror.mount_point), name=f"lease of mirror {mirror.name}")

    async def _kill_for_lease(self, mirror: LocalMirror, mount_point: Path) -> None:
        while mirror.is_frozen:
            try:
                await self._kill(mirror, mount_point, "its mirror took no writes, and this node was cut off from the cluster")
                return
            except OSError as error:
                log.warning("failed to kill the users of a mirror: mirror=%s error=%s", mirror.name, error)
            await asyncio.sleep(RETRY_FIRST_SECONDS)

    async def _kill(self, mirror: LocalMirror, mount_point: Path, reason: str) -> None:
        self._tasks.explain_kill(self._table.volumes_of(mirror), reason)
        if killed := await _detached(users.kill_users, mount_point):
            programs = ",".join(sorted({user.program for user in killed}))
            log.warning("killed the users of a mirror: mirror=%s programs=%s reason=%s", mirror.name, programs, reason)

    async def _work(self, mirror: LocalMirror) -> None:
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS)
        while True:
            mirror.due.clear()
            awaited = await self._pass(mirror)
            self._publish(mirror)
            if mirror.error:
                await wait_event(mirror.due, backoff.next_delay())
                continue
            backoff.reset()
            await self._wait_until_due(mirror, awaited)

    async def _pass(self, mirror: LocalMirror) -> set[str]:
        """Make one pass, and return the volumes for whose tasks it waits."""
        work = MirrorPass(self._volumes, mirror, self._tasks.has_mounted, lambda: self._publish(mirror))
        before = mirror.error
        try:
            async with mirror.changing, mirror.passes.block():
                try:
                    await work.run()
                except (StackdError, OSError) as error:
                    mirror.error = describe_error(error)
        except StackdError:
            log.debug("a pass over a mirror was interrupted: mirror=%s", mirror.name)
        except Exception as error:  # a bug must not stop the agent, which alone can resume frozen writes
            log.exception("a pass over a mirror failed unexpectedly: mirror=%s", mirror.name)
            mirror.error = f"internal error: {type(error).__name__}: {error}"
        if mirror.error not in ("", before):
            log.warning("failed to set up the volumes of a mirror: mirror=%s error=%s", mirror.name, mirror.error)
        return work.awaited

    async def _wait_until_due(self, mirror: LocalMirror, awaited: set[str]) -> None:
        if awaited:
            while not mirror.due.is_set() and all(map(self._tasks.has_mounted, awaited)):
                await asyncio.sleep(POLL_SECONDS)
        elif mirror.failed_move is not None and mirror.is_chosen:
            await wait_event(mirror.due, mirror.failed_move.retry_at - time.monotonic())
        else:
            await mirror.due.wait()


def _plan_of(mirror: LocalMirror) -> object:
    """Return the parts of an assignment on which a pass depends."""
    order = mirror.order
    return mirror.listed, mirror.incoming, mirror.outgoing, order and (order.primary, order.size_bytes)


def _condition_of(mirror: LocalMirror) -> object:
    return mirror.mount_point, mirror.is_serving, mirror.is_frozen, mirror.is_chosen


async def _detached[T](scan: Callable[[Path], T], mount_point: Path) -> T:
    """Scan the processes in a thread of its own, because those of the pool may all wait for a frozen mirror."""
    return await asyncio.wrap_future(run_detached(lambda: scan(mount_point), "users of a mirror"))
