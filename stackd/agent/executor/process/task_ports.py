"""Reserves, opens, drains and releases the ports of a task that runs without Docker."""

from __future__ import annotations

import errno
import time
from collections.abc import Callable

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.network.listeners import IN_FLIGHT_SECONDS, awaited_ports, has_clients, open_ports, wait_listening
from stackd.agent.executor.network.open_requests import finish_requests
from stackd.agent.executor.network.task_sockets import host_sockets, own_sockets
from stackd.agent.executor.process.host import ProcessHost, check_port_free, port_fault
from stackd.agent.executor.process.monitor_client import MonitorClient, ended_within
from stackd.agent.executor.process.plan.unsupported import host_network
from stackd.base.time import SECOND
from stackd.engine.state.status import ListeningSocket
from stackd.spec.templating import uses_task_port
from stackd.util.shielding import in_thread

DRAIN_POLL_SECONDS = 0.02


class TaskPorts:
    """The ports of one task. Their state is kept by the host and in the task's directory, so it outlives the daemon."""

    def __init__(self, host: ProcessHost, context: TaskContext) -> None:
        self._host = host
        self._context = context
        self._directory = host.directory(context.id)

    @property
    def _has_own_network(self) -> bool:
        return self._host.isolated and not host_network(self._context.spec)

    @property
    def _is_published(self) -> bool:
        """Return True if stackd forwards published ports to the task. Otherwise the task binds any host ports itself."""
        return bool(self._context.spec.ports) and (
            self._has_own_network or (not self._host.isolated and uses_task_port(self._context.spec))
        )

    @property
    def gets_connections(self) -> bool:
        """Return True if stackd routes connections to the task, from published ports or virtual IPs."""
        return self._is_published or (self._has_own_network and bool(self._context.assignment.attachments))

    def _targets(self) -> set[int]:
        """Return the TCP target ports of the task's published ports."""
        record = self._directory.record()
        ports = (*record.ports, *(record.relayed or ())) if record is not None else ()
        return {port.target for port in ports if port.protocol == "tcp"}

    def bound_port(self, port: int) -> int | None:
        is_assigned = self._is_published and not self._has_own_network
        is_declared = any(one.target == port for one in self._context.spec.ports)
        return min(self._targets(), default=port) if is_assigned and is_declared else port

    def listeners(self, pid: int) -> tuple[ListeningSocket, ...] | None:
        if self._has_own_network:
            return own_sockets(pid)
        assigned = min(self._targets(), default=0) if self._is_published else 0
        return host_sockets(
            {port.target: assigned or port.target for port in self._context.spec.ports if port.protocol == "tcp"}
        )

    async def acquire(self, monitor: MonitorClient) -> None:
        """Make sure that the task can have its ports, without opening them yet. Raises TaskFault or MonitorGone."""
        if not self._is_published:
            for port in () if self._has_own_network else self._context.spec.ports:
                check_port_free(port)
            return
        async with self._host.port_lock:
            await self._reserve_ports(monitor)
        await in_thread(lambda: self._host.close_ports(self._context.id))

    async def _reserve_ports(self, monitor: MonitorClient) -> None:
        """Reserve the task's published ports. Raises TaskFault if a port is unavailable."""
        shared = await in_thread(lambda: self._host.reserve_ports(self._context.id))
        reply, *rest = (await monitor.request("reserve")).split(" ")
        if reply != "unusable":
            return
        name, number = rest
        if name in shared and int(number) == errno.EADDRINUSE:
            return  # the relay of replicas from before nftables was there holds the shared port, and binds it exclusively
        await self.withdraw()
        raise port_fault(
            next(port for port in self._context.spec.ports if f"{port.published}/{port.protocol}" == name), int(number)
        )

    async def wait_ready(self, pid: int) -> None:
        """Wait a limited time until a task without a health check listens on its ports. The wait is skipped if no other replica
        can serve clients in the meantime.
        """
        has_company = await in_thread(lambda: self._host.shares_ports(self._context.id))
        others, before = [], frozenset[int]()
        if self._has_own_network:
            others = await in_thread(lambda: [open_ports(other) for other in self._host.replica_pids(self._context.id)])
            before = self._host.networks.previous_ports(self._context.assignment.service)
        wanted = awaited_ports(self._targets(), others, before, has_replicas=has_company)
        if wanted:
            await wait_listening(pid, extra_ports=wanted)

    async def open(self) -> None:
        """Send connections to the task, and add it to DNS."""
        if self._is_published:
            await in_thread(lambda: self._host.open_ports(self._context.id))
        await in_thread(lambda: self._host.announce(self._context.id))

    async def drain(self, monitor: MonitorClient, pid: int, may_finish: Callable[[], bool]) -> None:
        """Stop routing new connections to the task, and give open connections the drain time to finish."""
        listening = open_ports(pid) if self._has_own_network and pid else set()
        # Record first: a starting replica learns the ports from this task only while it accepts connections.
        self._host.networks.record_ports(self._context.assignment.service, listening)
        await in_thread(lambda: self._host.close_ports(self._context.id))
        targets = self._targets() | listening
        timeout_seconds = self._context.spec.drain_time_ns / SECOND
        deadline = time.monotonic() + timeout_seconds
        if targets and await ended_within(monitor, min(timeout_seconds, IN_FLIGHT_SECONDS)):
            return
        while pid and has_clients(pid, targets) and time.monotonic() < deadline:
            if await ended_within(monitor, DRAIN_POLL_SECONDS):
                return
        if pid:
            await finish_requests(pid, targets, may_finish)

    async def withdraw(self) -> None:
        """Release an exited task's published ports and DNS names, so that its replacement can use them. Its other resources
        stay until it is removed.
        """
        await in_thread(lambda: self._host.withdraw_ports(self._context.id))
