"""A random history of a mirrored database: a user's changes, the cluster's usual faults, and those of links, disks and power.

Afterwards every mirror must be whole, in the leader's record and in the model. `mirror_hosts` has the checks in between.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, suppress

from msgspec.structs import replace

from stackd.base.errors import Unavailable
from stackd.base.time import MINUTE, Duration
from stackd.engine.admit.inputs import (
    ApplyStacks,
    MoveVolumes,
    RemoveStack,
    ReportClusterRestore,
    UpdateCluster,
    UpdateNode,
)
from stackd.engine.state.model import Event
from stackd.engine.state.values import SYSTEM, Availability, Owner
from stackd.engine.state.values.mirrors import Link, MirrorPhase
from stackd.engine.state.values.stacks import StackKeys
from stackd.manager.deploy.staging import deploy, prepare
from stackd.spec.stack import FailureAction, Mount, MountType
from tests.support.mirrors import kernel
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.mirror_hosts import MirrorHosts
from tests.support.simulator.stacks import a_service, a_stack

GIB = 1 << 30
LOST_AFTER_SECONDS = 120
SETTLE_SECONDS = 120.0
VOLUME = "shop_data"

_USUAL_FAULTS = ("agent crash", "connection cut", "connection stalled", "task crash", "leader crash", "leader cut off")


class MirrorFaults(FaultInjector):
    """The usual faults, and those that need a mirror. Several are short stories, because chance would seldom tell them."""

    def __init__(self, cluster, hosts, only=()):
        super().__init__(cluster)
        self._hosts = hosts
        self._nodes = {node.id: node for node in cluster.nodes}
        self._busy = set()
        kinds = {name: self._kinds[name] for name in _USUAL_FAULTS} | {
            "power cut": self._cut_power,
            "server lost": self._lose_server,
            "link cut": self._cut_link,
            "partition": self._partition,
            "pause": self._pause,
            "disk failure": self._fail_disk,
            "double fault": self._fail_twice,
            "stale copy returns first": self._return_stale_copy,
            "disk fails during a choice": self._fail_during_choice,
            "late order": self._deliver_late_order,
            "restore": self._restore,
        }
        self._kinds = {name: fault for name, fault in kinds.items() if not only or name in only}

    def _pair(self):
        """Return the nodes of the mirror if it is really whole, the primary first."""
        with suppress(Unavailable):
            mirror = self._cluster.view.mirror_of(VOLUME)
            if mirror is not None and mirror.order.phase is MirrorPhase.WHOLE and self._busy.isdisjoint(mirror.nodes):
                model = self._hosts.mirrors[mirror.id]
                if all(model.host(one).is_wired and model.look(one).link is Link.IN_SYNC for one in mirror.nodes):
                    return [self._nodes[node_id] for node_id in mirror.nodes]
        return []

    def _victim(self):
        """Return a node without another of these faults, usually one of the mirror's, or None."""
        free = [node for node in self._cluster.nodes if node.id not in self._busy]
        with suppress(Unavailable):
            mirror = self._cluster.view.mirror_of(VOLUME)
            free += [node for node in free if mirror is not None and node.id in mirror.nodes] * 2
        return self._rng.choice(free) if free else None

    def _break_disk(self, node):
        for model in self._hosts.mirrors.values():
            model.change(kernel.fail_disk, node.id)

    @asynccontextmanager
    async def _claiming(self, *nodes):
        self._busy.update(node.id for node in nodes)
        yield
        self._busy.difference_update(node.id for node in nodes)

    @asynccontextmanager
    async def _without_power(self, node):
        was_running = node.process is not None
        self._hosts.paused.add(node.id)  # another fault may start its agent
        node.cut_off(True)
        await self._cluster.kill_agent(node)
        node.reboot(is_noticed=True)
        self._hosts.reboot(node.id)
        yield
        self._hosts.paused.discard(node.id)
        node.cut_off(False)
        if was_running:
            self._cluster.start_agent(node)

    @asynccontextmanager
    async def _partitioned(self, node):
        node.cut_off(True)
        self._hosts.cut_off.add(node.id)
        self._hosts.cut_links(node.id)
        yield
        self._hosts.cut_off.discard(node.id)
        node.cut_off(False)

    async def _cut_power(self):
        if node := self._victim():
            async with self._claiming(node), self._without_power(node):
                await self._wait_fault_duration()

    async def _lose_server(self):
        if node := self._victim():
            async with self._claiming(node), self._without_power(node):
                await asyncio.sleep(LOST_AFTER_SECONDS + 40)

    async def _cut_link(self):
        if node := self._victim():
            self._hosts.cut_links(node.id)

    async def _partition(self):
        if node := self._victim():
            async with self._claiming(node), self._partitioned(node):
                await self._wait_fault_duration()

    async def _pause(self):
        """Freeze a machine. When it thaws, its kernel and its tasks go on before it has noticed anything."""
        if node := self._victim():
            async with self._claiming(node), self._partitioned(node):
                self._hosts.paused.add(node.id)
                await self._wait_fault_duration()
                self._hosts.paused.discard(node.id)
                await asyncio.sleep(self._rng.uniform(0, 3))

    async def _fail_disk(self):
        if pair := self._pair():
            self._break_disk(self._rng.choice(pair))

    async def _fail_twice(self):
        """Let the writes go on without one disk while no manager hears of it, cut all power, and start that host first."""
        if not (pair := self._pair()):
            return
        failing, other = self._rng.sample(pair, 2)
        async with self._claiming(*pair):
            for node in pair:
                node.cut_off(True)
            self._break_disk(failing)
            await asyncio.sleep(2)
            async with self._without_power(other):
                async with self._without_power(failing):
                    await asyncio.sleep(2)
                await asyncio.sleep(self._rng.uniform(10, 40))

    async def _return_stale_copy(self):
        if not (pair := self._pair()):
            return
        primary, secondary = pair
        async with self._claiming(*pair):
            async with self._partitioned(secondary):
                await asyncio.sleep(self._rng.uniform(1, 25))
            await asyncio.sleep(self._rng.uniform(0, 6))
            async with self._without_power(primary):
                await self._wait_fault_duration()

    async def _fail_during_choice(self):
        """Let the secondary answer a choice before it has cut the link, and lose its disk while the primary writes on."""
        if not (pair := self._pair()):
            return
        primary, secondary = pair
        third = next(node for node in self._cluster.nodes if node not in pair)
        async with self._claiming(*pair):
            self._hosts.slow.update(node.id for node in pair)
            await self._cluster.submit(MoveVolumes(names=(VOLUME,), node=primary.id, to=third.id, principal=SYSTEM))
            primary.cut_off(True)
            await asyncio.sleep(3)
            self._break_disk(secondary)
            await asyncio.sleep(2)
            self._hosts.slow.difference_update(node.id for node in pair)
            await self._wait_fault_duration()
            primary.cut_off(False)

    async def _deliver_late_order(self):
        """Give a node an order from a former leader, which only its next session corrects."""
        node = self._victim()
        if node is None or node.process is None or not (received := self._hosts.received[node.id]):
            return
        epochs = {
            key: model.copies[node.id].order.epoch for key, model in self._hosts.mirrors.items() if node.id in model.copies
        }
        earlier = [one for message in received for one in message if one.order and one.order.epoch < epochs.get(one.mirror, 0)]
        if earlier:
            self._hosts.receive(node.id, (self._rng.choice(earlier),))
            await asyncio.sleep(5)
            node.wire.cut()

    async def _restore(self):
        await self._cluster.submit(ReportClusterRestore())
        await self._depose_leader()


class MirrorHistory:
    """One history. `events` counts the kinds of the cluster's events, and `done` the changes and faults."""

    def __init__(self, seed, *, changes=8, faults=10, seconds=240.0, only=()):
        self.events = Counter()
        self.done = Counter()
        self.cluster = SimulatedCluster(seed, nodes=3 + seed % 2, managers=3)
        self.cluster.data.turn_off()  # it expects a volume to stay on its host
        self.cluster.checker.observers.append(self._count_events)
        self._hosts = MirrorHosts(self.cluster)
        self._faults = MirrorFaults(self.cluster, self._hosts, only)
        self._rng = self.cluster.make_rng("user")
        self._counts = changes, faults
        self._seconds = seconds
        self._starts_plain = bool(changes) and self._rng.random() < 0.5
        self._gibibytes = 1
        self._has_key = not self._starts_plain
        self._image = 1
        self._volumes = [VOLUME]
        self._has_worker = False

    def _count_events(self, past, present, changes):
        self.events.update(row.kind for row in changes.puts if isinstance(row, Event))

    async def run(self):
        """Raise Violation or BrokenGuaranteeError if a check fails."""
        cluster = self.cluster
        changes, faults = self._counts
        async with cluster.running(late=len(cluster.nodes) - 1), asyncio.TaskGroup() as group:
            kernels = group.create_task(self._hosts.run())
            lost_after = Duration(LOST_AFTER_SECONDS * MINUTE // 60)
            await cluster.submit(UpdateCluster(principal=SYSTEM, encrypts_traffic=True, lost_after_ns=lost_after))
            for node in cluster.nodes[1:]:
                cluster.start_agent(node)
            await cluster.wait_for_nodes()
            await self._deploy()
            await self._settle()
            injection = group.create_task(self._faults.inject_many(faults, self._seconds))
            for _ in range(changes):
                await asyncio.sleep(self._rng.uniform(0, 2 * self._seconds / changes))
                await self._change()
            await injection
            for node in cluster.nodes:
                await cluster.submit(UpdateNode(id=node.id, availability=Availability.ACTIVE, principal=SYSTEM))
            await self._update()
            await self._settle()
            kernels.cancel()
        self.done += self._faults.counts

    async def _settle(self):
        """Wait until the services have converged, their tasks write, and they have a whole mirror if they ask for one."""
        gaps = []
        for _ in range(int(SETTLE_SECONDS)):
            written = self._hosts.writes[VOLUME]
            await asyncio.sleep(1)
            gaps = self.cluster.convergence_gaps() or self._mirror_gaps()
            if not gaps and self._hosts.writes[VOLUME] > written:
                return
        raise Violation(f"seed {self.cluster.seed}: no whole mirror that takes writes: {'; '.join(gaps)}")

    def _mirror_gaps(self):
        mirror = self.cluster.view.mirror_of(VOLUME)
        if mirror is None or not self._has_key:
            return [] if mirror is None and not self._has_key else [f"the mirror is {mirror}"]
        is_complete = set(self._volumes) <= set(mirror.volumes) and mirror.order.size_bytes >= self._gibibytes * GIB
        if mirror.is_disputed or mirror.order.phase is not MirrorPhase.WHOLE or not is_complete:
            return [f"the mirror is {mirror}"]
        hosts = [self._hosts.mirrors[mirror.id].host(node_id) for node_id in mirror.nodes]
        return [f"a copy isn't current: {host}" for host in hosts if not (host.is_wired and host.files.has_all)]

    # The user

    async def _change(self):
        changes = (self._update, self._grow, self._toggle_key, self._add_volume, self._toggle_worker)
        change = self._rng.choice((*changes, self._drain, self._drain, self._move, self._redeploy))
        change = change if self._has_key or self._rng.random() < 0.3 else self._toggle_key
        self.done[change.__name__.lstrip("_")] += 1
        await change()

    async def _deploy(self):
        services = [self._service("db", self._volumes, self._gibibytes * GIB if self._has_key else 0)]
        if self._has_worker:
            services.append(self._service("worker", [VOLUME], 0))
        prepared = prepare([(a_stack("shop", *services), Owner())], self.cluster.key)
        notes = StackKeys(stack="shop", unmirrored=() if self._has_key else ("shop_db",))
        label = f"at {asyncio.get_running_loop().time():.3f}"
        command = ApplyStacks(label=label, stacks=prepared.manifests, principal=SYSTEM, ignored_keys=(notes,))
        reply = await self.cluster._call_with_retry(lambda writer: deploy(writer, prepared, command))
        assert not hasattr(reply, "code"), reply

    def _service(self, name, volumes, size):
        service = a_service(name, f"img:stops-in-4s-v{self._image}", failure_action=FailureAction.CONTINUE)
        mounts = tuple(Mount(type=MountType.VOLUME, source=volume, target=f"/srv/{volume}") for volume in volumes)
        task = replace(service.task, container=replace(service.task.container, mounts=mounts))
        return replace(service, task=task, settings=replace(service.settings, mirror_bytes=size))

    async def _update(self):
        self._image += 1
        await self._deploy()

    async def _grow(self):
        self._gibibytes += 1
        await self._deploy()

    async def _toggle_key(self):
        self._has_key = not self._has_key
        await self._deploy()

    async def _add_volume(self):
        self._volumes.append(f"shop_more{len(self._volumes)}")
        await self._deploy()

    async def _toggle_worker(self):
        self._has_worker = not self._has_worker
        await self._deploy()

    async def _drain(self):
        node = self._rng.choice(self.cluster.nodes)
        await self.cluster.submit(UpdateNode(id=node.id, availability=Availability.DRAIN, principal=SYSTEM))
        await asyncio.sleep(self._rng.uniform(0, 20))
        await self.cluster.submit(UpdateNode(id=node.id, availability=Availability.ACTIVE, principal=SYSTEM))

    async def _move(self):
        with suppress(Unavailable):
            if (mirror := self.cluster.view.mirror_of(VOLUME)) is not None and mirror.volumes and not mirror.outgoing:
                to = self._rng.choice(self.cluster.nodes).id
                await self.cluster.submit(MoveVolumes(names=mirror.volumes, node=to, to=to, principal=SYSTEM))

    async def _redeploy(self):
        await self.cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
        await asyncio.sleep(self._rng.uniform(0, 20))
        await self._deploy()
