"""The simulated world with rows on its disks, a backup target, and a manager that can be lost."""

import asyncio
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from unittest import mock

from stackd.api.cluster import JOIN_TOKEN, JoinTokenResponse
from stackd.api.node import LOCAL_NODE
from stackd.base.ids import new_id
from stackd.daemon.recovery import restore_entries
from stackd.engine.admit.inputs import LeaveCluster
from stackd.engine.state.store import Store
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.manager.volumes.auto_restore import AutoRestorer
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.missing_restores import MissingVolumeRestorer
from stackd.manager.volumes.surveys import TargetSurveyor
from tests.explore.data.storage import MemoryTarget
from tests.explore.shapes import STACK, WEB, Build
from tests.explore.simulated import SimulatedWorld
from tests.support.builders.managed_cluster import RECOVERY_KEY
from tests.support.raft.ensemble import Ensemble
from tests.support.simulator.cluster import PACE
from tests.support.simulator.host import MemoryTaskStates

VOLUME = "app_data"


class DataWorld(SimulatedWorld):
    """A running `web` adds a row to its volume each second. Row numbers are unique, so the first identifies a body of data.

    `written` are the rows that it last had. `permitted` has a test for each other content that a user has asked for since.
    """

    def __init__(self, shape, seed, **_):
        super().__init__(shape, seed)  # the simulator's invariants assume one log, and disks that lose nothing
        self.cluster.require_no_violations = lambda: None
        self.target = MemoryTarget()
        self.written, self.permitted = (), []
        self.saved_log, self.saved_disks = None, []
        self.cluster_files = self._git.cluster_files
        self.saved_as_stopped = False
        self.saved_at = 0
        self.volume = VOLUME
        self._log = {}
        self._has_rejoined = False
        """A host has joined as a new node since the database last started, so only a person can give it that host's rows."""

    @asynccontextmanager
    async def running(self):
        with ExitStack() as patches:
            for name, value in self.target.replacements().items():
                patches.enter_context(mock.patch(name, value))
            patches.enter_context(mock.patch("stackd.cli.commands.cluster.rebuild._read", self._git.cluster_snapshot))
            patches.enter_context(
                mock.patch("stackd.cli.commands.cluster.rebuild.read_recovery_key", return_value=RECOVERY_KEY)
            )
            async with super().running():
                self._tasks.append(self._group.create_task(self._write_rows()))
                yield self

    def _wire_manager(self, writer, clock):
        apply = writer.store.apply

        def keep_entry(index, data):
            self._log[index] = data
            return apply(index, data)

        writer.store.apply = keep_entry
        backups = VolumeBackups(lambda: writer.view, writer.execute, self.cluster.key, self._manager.session)
        own = VolumeBackupScheduler(writer, backups, clock).controller, TargetSurveyor(writer, backups).controller
        restorers = MissingVolumeRestorer(writer, backups).controller, AutoRestorer(writer, backups).controller
        return (*super()._wire_manager(writer, clock), *own, *restorers)

    async def call(self, method, request):
        """Also answer what `cluster init` asks about membership, which the simulator doesn't have."""
        answers = {LOCAL_NODE: SimpleNamespace(state="manager"), JOIN_TOKEN: JoinTokenResponse(token="", addresses=())}
        return answers.get(method) or await super().call(method, request)

    def _on_start(self, host, container):
        if container.slot == f"{WEB}.1":
            self.volume = next((name for name in container.volumes if name != VOLUME), VOLUME)
            self._has_rejoined = False
        super()._on_start(host, container)

    def disk(self, node):
        return self._hosts[node].volumes

    def rows_on(self, node):
        return self.disk(node)[self.volume].rows if self.volume in self.disk(node) else ()

    def is_data_in_doubt(self):
        """Return True if the database's rows are lost, released or disputed, or its snapshot can't be made."""
        started = [one for one in self.processes() if (one.stack, one.role) == (STACK, "web")]
        if not started or (self._shape.migrates_rows and not self.target.is_reachable):
            return True
        if self._is_ahead_of_cluster(started[-1]):
            return True
        if started[-1].exit_code is None:
            return self.target.era > 0 and sum(self.volume in host.volumes for host in self._hosts) > 1
        is_released = any(permits(()) for permits in self.permitted)
        return self.target.era > 0 or is_released or self._has_rejoined or self.rows_on(started[-1].node) != self.written

    def _is_ahead_of_cluster(self, process):
        """Return True if a restored cluster has an earlier build than a process, so that a person has to choose."""
        view = self.cluster.view
        if not self.target.era or (service := view.service_named(WEB)) is None:
            return False
        tag = view.specs.get(service.spec).spec.container.image.partition(":")[2]
        return Build.parse(tag).number < process.build.number

    async def _write_rows(self):
        for number in count(1):
            await asyncio.sleep(1)
            for host in self._writing_hosts():
                self.written = host.volumes[self.volume].rows = (*host.volumes[self.volume].rows, number)

    def _writing_hosts(self, *, even_paused=False):
        for host in self._hosts:
            users = (one for one in host.containers.values() if self.volume in one.volumes)
            if any(one.running and (even_paused or not one.paused) and one.healthy_at <= self.now() for one in users):
                yield host

    async def leave(self, node, *, is_forced=False):
        """Do what the daemon does for `cluster leave`. Its host is switched off afterwards, and keeps its volumes."""
        node_id = self.cluster.nodes[node].id
        principal = Principal(kind=PrincipalKind.NODE, name=node_id)
        await self.set_powered(node, False)
        await self._manager.writer.execute(LeaveCluster(id=node_id, principal=principal, is_forced=is_forced))

    async def rejoin(self, node):
        """Join a host that has left or was removed, as a new node."""
        joining = self.cluster.nodes[node]
        joining.id = new_id(self.cluster.make_rng(f"after {joining.id}"))
        joining.host.states, joining.host.containers = MemoryTaskStates(), {}
        self._has_rejoined = True
        await self.set_powered(node, True)

    def save_state(self):
        self.saved_at = self.now()
        self.saved_log = [data for data in self._log.values() if data]

    async def restore_state(self):
        store = Store()
        for index, data in enumerate(self.saved_log, 1):
            store.apply(index, data)
        entropy = self.cluster.make_rng(f"restore {self.target.era}")
        await self._replace_manager([*self.saved_log, *restore_entries(store, self._manager.clock.now(), entropy)])

    async def rebuild(self, *, keeps_disks):
        """Replace the manager with an empty one, and give every host a new node identity."""
        ids = self.cluster.make_rng(f"rebuild {self.target.era}")
        for number, node in enumerate(self.cluster.nodes):
            await self.set_powered(number, False)
            node.id, node.host.states, node.host.containers = new_id(ids), MemoryTaskStates(), {}
            node.host.volumes = node.host.volumes if keeps_disks else {}
        self.saved_log, self.saved_disks = None, []
        await self._replace_manager([])

    async def _replace_manager(self, entries):
        killed, manager = self._killed, self._manager
        await self.cluster.kill_manager()
        self.target.era += 1
        self._log = {}
        pace = replace(PACE, snapshot_entries=10**6)
        self.cluster.log = manager._ensemble = Ensemble([manager.name], self.cluster.make_rng("log"), pace)
        member = manager._ensemble.member(manager.name)
        await member.start()
        term = await anext(change.term async for change in member.leadership() if change.is_leader)
        for data in entries:
            await member.propose(data, term)
        member.crash()
        await self.cluster.start_manager()
        killed.set_result(None)
        await manager.writer.wait_ready()
