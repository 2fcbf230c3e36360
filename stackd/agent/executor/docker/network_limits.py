"""Tracks whether containers can use stackd's networks, and switches to them once the obstacle is gone."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

from stackd.agent.executor.docker.engine.client import PING_SECONDS, DockerApiError
from stackd.agent.executor.docker.engine.host_network import docker_networks_warning, has_nat_rules
from stackd.agent.executor.docker.host import DockerHost
from stackd.base.errors import TaskFault
from stackd.engine.state.values import NodeWarning

_RULES_MISSING = NodeWarning(
    code="net.docker.rules_missing",
    effect="its containers cannot reach other machines",
    cause="Docker's NAT rules are missing, for example after `nft flush ruleset` or a restart of nftables.service",
    hint="run `systemctl restart docker`, which also restarts the containers",
    is_outage=True,
)


class NetworkLimits:
    """The limitations of this node's container networks. `state_dir` is the Docker executor's directory."""

    def __init__(self, host: DockerHost, state_dir: Path) -> None:
        self._host = host
        self._state_dir = state_dir
        self._lacks_rules = False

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
        """Look at the Docker Engine and the host again, and move to stackd's networks if that has become possible. If Docker is
        slow, the next call takes up the result.
        """
        engine, ports, networks = self._host.engine, self._host.ports, self._host.container_networks
        with suppress(DockerApiError, TaskFault, TimeoutError, RuntimeError):  # RuntimeError: no thread could be started
            async with asyncio.timeout(PING_SECONDS):
                if engine.network_obstacle:
                    await asyncio.wrap_future(engine.detect_network(self._state_dir))
                expects_rules = engine.network is not None and engine.network.masquerades
                self._lacks_rules = expects_rules and await asyncio.to_thread(has_nat_rules) is False
        if engine.available and engine.network is not None:
            ports.engine_network = engine.network
            await networks.retry()
