"""Tracks whether containers can use stackd's overlay networks, and switches to them once the host supports them."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError
from stackd.agent.executor.docker.engine.engine import Lane
from stackd.agent.executor.docker.engine.host_network import docker_networks_warning, has_nat_rules
from stackd.agent.executor.docker.host import DockerHost
from stackd.base.errors import TaskFault
from stackd.engine.state.values import NodeWarning

WAIT_SECONDS = 1.0
"""Time for which a check of the container networks may delay the node's heartbeat."""

PORTS_HELD_BY_DOCKER = NodeWarning(
    code="net.mode.no_mesh",
    effect="its published ports lead only to its own tasks, outside of the routing mesh",
    cause="Docker itself publishes the ports of containers from Compose or Swarm, or started without stackd's networks",
    hint="replace those containers with `stackd service update --force SERVICE`",
)

_RULES_MISSING = NodeWarning(
    code="net.docker.rules_missing",
    effect="its containers cannot reach other machines",
    cause="Docker's NAT rules are missing, for example after `nft flush ruleset` or a restart of nftables.service",
    hint="run `systemctl restart docker`, which also restarts the containers",
    is_outage=True,
)


class NetworkLimits:
    """Detects and reports the networking features that containers on this node lack, such as overlay networks.

    `state_dir` is the Docker executor's directory.
    """

    def __init__(self, host: DockerHost, state_dir: Path) -> None:
        self._host = host
        self._state_dir = state_dir
        self._lacks_rules = False
        self._inspection: Future[None] | None = None

    @property
    def warnings(self) -> tuple[NodeWarning, ...]:
        """Return the warnings about container networks, or none while the Docker Engine is unavailable."""
        engine, networks = self._host.engine, self._host.container_networks
        if not engine.available:
            return ()
        obstacle = engine.network_obstacle or networks.obstacle
        reduced = (docker_networks_warning(obstacle),) if obstacle else networks.overlay.warnings
        return (*reduced, *([_RULES_MISSING] if self._lacks_rules else []))

    async def recheck(self) -> None:
        """Check again whether the Docker Engine and the host support stackd's overlay networks, and switch to them if so.

        If the check is slow, the next call collects its result.
        """
        engine, ports, networks = self._host.engine, self._host.ports, self._host.container_networks
        with suppress(DockerApiError, TaskFault, TimeoutError, RuntimeError):  # RuntimeError: no thread could be started
            if self._inspection is None or self._inspection.done():
                self._inspection = engine.submit(Lane.CONTROL, self._inspect)
            async with asyncio.timeout(WAIT_SECONDS):
                await asyncio.wrap_future(self._inspection)
        if engine.available and engine.network is not None:
            ports.engine_network = engine.network
            await networks.retry()

    def _inspect(self, client: DockerApiClient) -> None:
        engine = self._host.engine
        if engine.network_obstacle:
            engine.detect_network(client, client.info(), self._state_dir)
        self._lacks_rules = engine.network is not None and engine.network.masquerades and has_nat_rules() is False
