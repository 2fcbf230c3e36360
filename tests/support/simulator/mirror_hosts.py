"""Mirrors on simulated hosts: the model of DRBD beside the real agents, with the checks of what their tasks read and write.

The agents' own loop for mirrors needs a kernel, so its messages are taken off each session and answered here, with the real
`next_action`. The model knows which disk has every confirmed write. A count of each volume's writes shows whether a move into
or out of a mirror has kept them.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from stackd.agent.mirrors.next_action import Action
from stackd.api.agent.messages import Assignments, Heartbeat, Hello
from stackd.api.agent.mirrors import MIRRORS_FEATURE, MirrorAssignments, MirrorReports
from stackd.api.rpc.stream import StreamClosed
from stackd.engine.state.values.nodes import MirrorSupport
from tests.support.fakes.mirror_nodes import MirrorNodes
from tests.support.mirrors import kernel
from tests.support.simulator.host import FakeVolume

TICK_SECONDS = 0.25
SUPPORT = MirrorSupport(free_bytes=1 << 40)


class _Session:
    """An agent's stream, without the messages about mirrors."""

    def __init__(self, hosts, node, stream):
        self.stream = stream
        self.is_asked = False
        self.sent = None
        self._hosts = hosts
        self._node = node
        hosts.sessions[node.id] = self

    async def receive(self):
        while isinstance(message := await self.stream.receive(), MirrorAssignments):
            self.is_asked = True
            self._hosts.received[self._node.id].append(message.mirrors)
            self._hosts.receive(self._node.id, message.mirrors)
        if not isinstance(message, Assignments):
            return message
        self._hosts.announced.update((task.id, task.mirrored_volumes) for task in message.tasks)
        return replace(message, tasks=tuple(replace(task, mirrored_volumes=()) for task in message.tasks))

    async def send(self, message):
        if isinstance(message, Hello | Heartbeat):
            if (description := message.description) is not None:
                features = tuple(sorted({*description.features, MIRRORS_FEATURE}))
                message = replace(message, description=replace(description, features=features, mirror_support=SUPPORT))
            if message.volumes is not None:
                visible = (copy for copy in message.volumes if self._hosts.is_visible(self._node.id, copy.name))
                message = replace(message, volumes=tuple(visible))
        await self.stream.send(message)

    async def close(self):
        await self.stream.close()


class MirrorHosts(MirrorNodes):
    """The mirrors of a simulated cluster's nodes. `run` raises BrokenGuaranteeError.

    The nodes in `paused` do nothing at all, and those in `slow` only report. `received` has each node's assignments so far.
    """

    def __init__(self, cluster):
        super().__init__([node.id for node in cluster.nodes], self._is_used, self._kill_users)
        self.paused = set()
        self.slow = set()
        self.sessions = {}
        self.received = {node.id: [] for node in cluster.nodes}
        self.announced = {}
        self.writes = Counter()
        self._by_id = {node.id: node for node in cluster.nodes}
        self._rng = cluster.make_rng("drbd")
        self._plain = Counter()
        self._copied = {}
        self._files = {}
        self._mounts = {}
        self._retired = set()
        self._failure = None
        for node in cluster.nodes:
            node.wrap_stream = partial(_Session, self, node)
            node.host.start_gates.append(partial(self._wait_for_mirror, node.id))

    async def run(self):
        while True:
            await asyncio.sleep(TICK_SECONDS)
            if self._failure is not None:
                raise self._failure
            for node_id in self.nodes:
                if node_id not in self.paused:
                    await self._tick(node_id)
            for mirror in self.mirrors.values():
                if mirror.inside and mirror not in self._retired:
                    kernel.check_copies(mirror.hosts)

    async def _tick(self, node_id):
        if self._rng.random() < 0.4:
            self.run_kernel(node_id, self._choose_step)
        self._write(node_id)
        if self._by_id[node_id].process is None:
            self.stop_daemon(node_id)
            return
        if node_id not in self.slow and self._rng.random() < 0.8:
            self.act(node_id)
        session = self.sessions.get(node_id)
        reports = self.reports(node_id)
        if session is not None and session.is_asked and session.sent != reports:
            session.sent = reports
            with suppress(StreamClosed):
                await session.stream.send(MirrorReports(reports=reports))

    def _choose_step(self, steps):
        """Take any direction that DRBD may choose, and now and then refuse the link."""
        return steps[-1] if self._rng.random() < 0.1 else self._rng.choice(steps[:-1] or steps)

    # Volumes

    def _holder(self, node_id, volume):
        """Return the mirror in which a node knows a volume to be, or None."""
        listing = (mirror for mirror in self.mirrors.values() if node_id in mirror.copies)
        return next((mirror for mirror in listing if volume in mirror.copies[node_id].listed), None)

    def is_visible(self, node_id, volume):
        mirror = self._holder(node_id, volume)
        return mirror is None or mirror.look(node_id).is_serving

    def receive(self, node_id, assignments):
        before = {
            name: mirror
            for mirror in self.mirrors.values()
            if node_id in mirror.copies
            for name in mirror.copies[node_id].listed
        }
        super().receive(node_id, assignments)
        self._retired.update(self.mirrors[one.mirror] for one in assignments if one.order and not one.order.primary)
        volumes = self._by_id[node_id].host.volumes
        for name, mirror in before.items():
            if self._holder(node_id, name) is None and name not in mirror.copies[node_id].moved_out:
                volumes.pop(name, None)
        for mirror in self.mirrors.values():
            for name in mirror.copies[node_id].listed if node_id in mirror.copies else ():
                volumes[name] = self._files[mirror, name]
                if name not in mirror.copies[node_id].moved_out:
                    del self._plain[node_id, name]  # it is moved aside

    def _move_volumes(self, mirror, node_id, own):
        before = set(mirror.inside)
        super()._move_volumes(mirror, node_id, own)
        for name in mirror.inside - before:
            is_new = not any(volume.source for volume in own.assignment.incoming if volume.name == name)
            self._files[mirror, name] = FakeVolume() if is_new else self._by_id[node_id].host.volumes[name]
            self._copied[mirror, name] = 0 if is_new else self._plain[node_id, name]
        for name in own.moved_out:
            self._plain[node_id, name] = self._copied[mirror, name]

    def _is_moving(self, node_id, volume):
        """Return True if a node has copied a volume into or out of a mirror, and waits for the cluster to accept that."""
        for mirror in self.mirrors.values():
            own = mirror.copies.get(node_id)
            if own is None or not own.order.primary:
                continue
            if volume in own.moved_out or (volume in mirror.inside and volume not in own.listed):
                return True
        return False

    # Tasks

    def _running(self, node_id):
        return [container for container in self._by_id[node_id].host.containers.values() if container.running]

    def _is_used(self, node_id, volume):
        return any(volume in container.volumes for container in self._running(node_id))

    def _kill_users(self, node_id, key):
        for container in self._running(node_id):
            if self.mirrors[key] in self._mounts[container.task_id].values():
                container.is_interrupted = True
                self._by_id[node_id].host.end(container, 137)

    async def _wait_for_mirror(self, node_id, container):
        try:
            while not self._may_start(node_id, container):
                await asyncio.sleep(TICK_SECONDS)
        except kernel.BrokenGuaranteeError as error:
            self._failure = error  # the agent would only fail the task

    def _may_start(self, node_id, container):
        mirrors = {name: self._holder(node_id, name) for name in container.volumes}
        if node_id in self.paused or any(self._is_moving(node_id, name) for name in mirrors):
            return False
        if any(mirrors[name] is None for name in self.announced.get(container.task_id, ())):
            return False
        for mirror in filter(None, mirrors.values()):
            if not mirror.may_start_task(node_id):
                return False
            mirror.change(kernel.start_task, node_id)
            if not kernel.can_write(mirror.host(node_id)):
                return False
        self._mounts[container.task_id] = mirrors
        return True

    def _write(self, node_id):
        """Let each running task write to what it has mounted at its start."""
        mounts = [mount for container in self._running(node_id) for mount in self._mounts[container.task_id].items()]
        for mirror in self.mirrors.values():
            if mirror.host(node_id).has_users and all(used is not mirror for _, used in mounts):
                mirror.change(kernel.perform, node_id, Action.KILL_USERS, size_bytes=0, peer=None)
        for name, mirror in mounts:
            if mirror is None:
                self._confirm(self._plain, (node_id, name), name)
                continue
            mirror.change(kernel.write, node_id)
            if kernel.can_write(mirror.host(node_id)):  # otherwise the write hangs
                self._confirm(self._copied, (mirror, name), name)

    def _confirm(self, counts, place, volume):
        if counts[place] != self.writes[volume]:
            raise kernel.BrokenGuaranteeError(f"a task uses {volume} with {counts[place]} of its {self.writes[volume]} writes")
        self.writes[volume] += 1
        counts[place] += 1
