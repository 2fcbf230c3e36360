"""Saves what a leader sends, and acts on it once no leader has been reachable for a while."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from stackd.agent.host_monitor import HostMonitor
from stackd.agent.ingress import IngressNode
from stackd.agent.offline.restarts import OfflineRestarts
from stackd.agent.offline.saved_state import SavedState, load_state, machine_identity, save_state
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.task_set import TaskSet
from stackd.base.ids import TaskId
from stackd.base.time import SteadyClock
from stackd.ingress.desired_state import NO_INGRESS
from stackd.net.probes.liveness import answers
from stackd.net.routing_mesh.desired_state import NO_MESH

log = logging.getLogger(__name__)

WAIT_SECONDS = 20
"""Time without a leader after which a node acts by itself. It is counted in rounds of a second, so a pause doesn't count."""


class OfflineSettings(NamedTuple):
    """The file with the saved state, and a function that returns why the node must not act by itself, or ""."""

    path: Path
    veto: Callable[[], str] = str


class OfflineMode:
    """Looks after one node's tasks, published ports and proxy between two sessions with a leader."""

    def __init__(
        self,
        settings: OfflineSettings,
        clock: SteadyClock,
        tasks: TaskSet,
        mesh: RoutingMeshNode,
        ingress: IngressNode,
        monitor: HostMonitor,
    ) -> None:
        self._settings = settings
        self._boot = clock.boot
        self._tasks = tasks
        self._mesh = mesh
        self._ingress = ingress
        self._monitor = monitor
        self._restarts = OfflineRestarts(tasks, clock)
        self._saved = load_state(settings.path)
        self._is_same_machine = self._saved.boot == self._boot != ""
        self._is_connected = self._has_had_leader = self._has_restored = False
        self._rounds = 0

    def on_assignments(self) -> None:
        """Leave all decisions to the leader, which has sent the node's complete set of tasks."""
        self._is_connected = self._has_had_leader = self._is_same_machine = True
        self._rounds = 0
        self._mesh.set_dead_hosts(frozenset())

    def on_disconnect(self) -> None:
        self._is_connected = False

    def waiting(self) -> dict[TaskId, str]:
        """Return the reason for each task that has ended, and isn't restarted without a leader."""
        ended = () if self._is_connected else self._restarts.ended()
        return {one.assignment.id: why for one in ended if (why := self._obstacle() or self._restarts.obstacle(one))}

    async def run(self) -> None:
        """Save each change, and act while there is no leader, until cancelled."""
        self._monitor.set_peers(self._saved.peers)
        while True:
            await asyncio.sleep(1)
            if self._has_had_leader:
                await self._save()
            elif not self._is_same_machine and self._saved.machine:  # repeated, because the network may come up late
                self._is_same_machine = machine_identity() == self._saved.machine
            self._rounds += not self._is_connected
            if not self._obstacle():
                self._restore()
                self._restarts.restart_due()
                await self._drop_dead_hosts()

    def _obstacle(self) -> str:
        if veto := self._settings.veto():
            return veto
        if self._rounds < WAIT_SECONDS:
            return f"the node tries to reach a leader for {WAIT_SECONDS} seconds first"
        return "" if self._is_same_machine else "the node can't tell that it is the machine that ran the task, and not a clone"

    async def _save(self) -> None:
        configs, networks = self._tasks.public_inputs()
        state = SavedState(
            boot=self._boot,
            configs=configs,
            networks=networks,
            mesh=self._mesh.desired,
            ingress=self._ingress.desired,
            peers=self._monitor.peers,
        )
        if state != self._saved:
            self._saved = state
            try:
                await asyncio.to_thread(lambda: save_state(self._settings.path, replace(state, machine=machine_identity())))
            except (OSError, RuntimeError) as error:  # RuntimeError: no thread could be started
                log.warning("failed to save the state for a start without a leader: error=%s", error)

    def _restore(self) -> None:
        """Apply the saved state once. Without a reboot, the proxy is left alone, because it still has its keys."""
        if self._has_had_leader or self._has_restored:
            return
        self._has_restored, saved = True, self._saved
        self._tasks.use_saved_inputs(saved.configs, saved.networks)
        if saved.mesh != NO_MESH:
            self._mesh.apply(saved.mesh)
        if saved.boot != self._boot and saved.ingress != NO_INGRESS:
            self._ingress.apply(saved.ingress)

    async def _drop_dead_hosts(self) -> None:
        mesh = self._mesh.desired
        quiet = list({share.host for port in mesh.entrances for share in port.shares} - {mesh.here} - self._monitor.heard)
        results = await asyncio.gather(*map(answers, quiet))
        if not self._is_connected:
            self._mesh.set_dead_hosts(frozenset(host for host, is_alive in zip(quiet, results, strict=True) if not is_alive))
