"""Published ports that several containers of a service share. The engine leads a port to one container, so stackd does it.

A relay of ours has the port and leads to the containers' own addresses. Where the engine forwards by rules of the kernel, so do
we for clients on other machines, whose address the container then sees. The engine's own rules let them pass if it publishes
the container's port somewhere, which is a free port of 127.0.0.1.

What is shared is on file, one for each task, so that a later daemon leads to the same containers. Ports in host mode, and
those of containers that were made otherwise, are the engine's affair.

A service that moves here from a swarm gets its clients while Swarm still has the ports: then the relay listens aside, and rules
lead there (`net.ports.swarm_redirect`). These come before Swarm's own.
"""

from __future__ import annotations

import asyncio
import enum
import errno
import logging
import os
import socket
import threading
from collections.abc import Callable, Set
from ipaddress import IPv4Interface
from pathlib import Path

import msgspec

from stackd.agent.executor.docker.engine.host_network import Home
from stackd.agent.executor.docker.engine.records import Container
from stackd.agent.executor.network.listeners import UNDER_WAY_SECONDS, default_gateway, has_clients, in_use, until_listening
from stackd.base.errors import TaskFault
from stackd.base.ids import TaskId
from stackd.base.records import Record, decoder, encode
from stackd.net.kernel.conntrack import forget_flows
from stackd.net.kernel.nftables import NftFailed
from stackd.net.ports.docker_dnat import Forward, Forwards
from stackd.net.ports.relay_client import PortUnusable, Relays
from stackd.net.ports.rules import Place, PublishedPort
from stackd.net.ports.swarm_redirect import Detour, Detours
from stackd.spec.stack import Port, PublishMode, TaskSpec
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_FAREWELL_PAUSE_SECONDS = 0.02
_BLIND_FAREWELL_SECONDS = 0.3
"""How long a container may go on whose connections can't be seen."""


class Listening(enum.StrEnum):
    """Where the relay of a service listens: at its own ports, aside because a swarm has these, or at both, so that a swarm can
    have them again."""

    OWN = "own"
    ASIDE = "aside"
    BOTH = "both"


class Shared(Record):
    """A task's ports. `address` is its container's, with the prefix of the network; "" before it was started. `aside` has
    another port for each of them where rules lead there, and `has_own`: the relay has the ports themselves too."""

    service: str
    ports: tuple[Port, ...]
    address: str = ""
    is_open: bool = False
    aside: tuple[int, ...] = ()
    has_own: bool = True


_decode = decoder(Shared).decode


class Front:
    """The shared ports of one data directory's containers."""

    def __init__(self, state_dir: Path, data_id: str) -> None:
        self._records = state_dir / "ports"
        self._relays = Relays(state_dir / "relays")
        self._forwards = Forwards(f"stackd-docker-{data_id[:8]}")
        self._detours = Detours(f"stackd-moves-{data_id[:8]}")
        self.listening_of: Callable[[str], Listening] = lambda _service: Listening.OWN
        """Of a service: stacks may be on their way from a swarm."""
        self._shared: dict[TaskId, Shared] = {}
        self._leads_past = True
        """Whether there may be rules for it, if only those of an earlier daemon."""
        self._turn = threading.Lock()
        self.home: Home | None = None
        """None: the engine publishes all ports."""

    def reopen(self) -> None:
        """Go on with what an earlier daemon has left."""
        for path in self._records.iterdir() if self._records.is_dir() else ():
            if path.suffix == ".new":  # left by an interrupted write
                path.unlink(missing_ok=True)
                continue
            try:
                shared = _decode(path.read_bytes())
            except (OSError, msgspec.DecodeError) as error:
                log.warning("not known which ports a container shares: task=%s error=%s", path.name, error)
                continue
            self._shared[TaskId(path.name)] = shared
            self._relays.restore(path.name, _host(shared.address), _listened(shared), is_open=shared.is_open)
        self._relays.reopen()

    def close(self) -> None:
        self._relays.close()

    def tasks(self) -> tuple[TaskId, ...]:
        return tuple(self._shared)

    @property
    def leads_past_others(self) -> bool:
        """Whether clients can be led past whoever has a port."""
        return self.home is not None and self._detours.is_possible

    def of(self, spec: TaskSpec, service: str = "") -> tuple[Port, ...]:
        """Which ports of a new container are to be shared."""
        if self.home is None or any(one.network in ("host", "none") for one in spec.networks):
            return ()
        return _sharable(spec, moves=self.listening_of(service) is not Listening.OWN)

    async def reserve(self, task_id: TaskId, service: str, spec: TaskSpec) -> None:
        """Take the shared ports of a container that was made for it and is about to start. Raises TaskFault."""
        default, listening = self.home.default_ip if self.home is not None else "", self.listening_of(service)
        sharable = _sharable(spec, moves=listening is not Listening.OWN)
        shared = Shared(
            service=service,
            ports=tuple(msgspec.structs.replace(port, host_ip=port.host_ip or default) for port in sharable),
        )
        if listening is not Listening.OWN:
            shared = msgspec.structs.replace(shared, aside=self._aside(shared), has_own=listening is Listening.BOTH)
        await self._reserve(task_id, shared)

    async def _reserve(self, task_id: TaskId, shared: Shared) -> None:
        try:
            await asyncio.to_thread(self._relays.reserve, task_id, _host(shared.address), _listened(shared))
        except PortUnusable as unusable:
            raise await asyncio.to_thread(_fault, unusable) from unusable
        self._note(task_id, shared)

    def _aside(self, shared: Shared) -> tuple[int, ...]:
        """The ports that the service's other tasks have here, else such as are free."""
        others = (one.aside for one in self._shared.values() if one.aside and (one.service, one.ports) == _whose(shared))
        return next(others, None) or tuple(map(_free_port, shared.ports))

    async def move(self, service: str) -> None:
        """Listen for its running tasks where that is to be by now. Raises TaskFault."""
        has_own = self.listening_of(service) is Listening.BOTH
        await asyncio.to_thread(self._forward)  # without rules, which somebody may have removed, all depends on its own ports
        for task_id, shared in list(self._shared.items()):
            if shared.service == service and shared.aside and shared.has_own is not has_own:
                await self._reserve(task_id, msgspec.structs.replace(shared, has_own=has_own))

    async def open(self, task_id: TaskId, container: Container) -> None:
        """Let a container that runs, and is healthy, have new connections. Without a health check, and if it isn't alone, it
        gets them once it listens."""
        shared = self._shared.get(task_id)
        if shared is not None:
            if not container.health and (shared.aside or self._relays.has_company(task_id)):
                await until_listening(container.pid, shared.ports)
            address = _address_inside(container)
            await self._change(task_id, msgspec.structs.replace(shared, address=address, is_open=bool(address)))

    async def resume(self, task_id: TaskId, service: str, spec: TaskSpec, container: Container) -> None:
        """Share the ports of a container that runs, if that isn't on file. Raises TaskFault."""
        if container.is_fronted and task_id not in self._shared:
            await self.reserve(task_id, service, spec)
            if container.health in ("", "healthy"):
                await self.open(task_id, container)

    async def turn_away(self, task_id: TaskId) -> None:
        """Lead no new connections to a container; those that it has go on."""
        if shared := self._shared.get(task_id):
            await self._change(task_id, msgspec.structs.replace(shared, is_open=False))

    async def see_off(self, task_id: TaskId, pid: int, patience_seconds: float) -> None:
        """Before a container is told to stop: no new connections, and some time for those that it has."""
        await self.turn_away(task_id)
        shared = self._shared.get(task_id)
        if shared is None:
            return
        if not os.access(f"/proc/{pid}/net/tcp", os.R_OK):
            await asyncio.sleep(min(patience_seconds, _BLIND_FAREWELL_SECONDS))
            return
        targets = frozenset(port.target for port in shared.ports if port.protocol == "tcp")
        await until_left(pid, targets, patience_seconds)

    async def vacate(self, task_id: TaskId) -> None:
        """The container has ended: it has its ports no longer."""
        shared = self._shared.pop(task_id, None)
        if shared is None:
            return
        await asyncio.to_thread(self._give_back, task_id, shared)

    def _give_back(self, task_id: TaskId, shared: Shared) -> None:
        self._relays.vacate(task_id)
        self.forward()
        (self._records / task_id).unlink(missing_ok=True)
        if shared.address and any(port.protocol == "udp" for port in shared.ports):
            try:
                forget_flows(lambda flow: flow.answered_by == _host(shared.address))
            except OSError as error:
                log.info("UDP clients may go on to where nobody answers, until they pause: error=%s", error)

    async def _change(self, task_id: TaskId, shared: Shared) -> None:
        before = self._shared[task_id]
        if before == shared:
            return
        self._note(task_id, shared)
        try:
            await asyncio.to_thread(self._lead, task_id)
        except TaskFault:
            self._note(task_id, before)
            raise

    def _lead(self, task_id: TaskId) -> None:
        """Go by what is wanted now: whoever wanted something else may have been interrupted, and be late."""
        with self._turn:
            shared = self._shared.get(task_id)
            if shared is not None and shared.is_open:
                self._relays.move(task_id, _host(shared.address))
                self._relays.publish(task_id)
            self._load()
            if shared is not None and not shared.is_open:
                self._relays.withdraw(task_id)

    def forward(self) -> None:
        """Have the rules say what is true now."""
        try:
            self._forward()
        except TaskFault as fault:
            log.warning("%s", fault.message)

    def _forward(self) -> None:
        with self._turn:
            self._load()

    def _load(self) -> None:
        self._lead_past_others()
        if self.home is None or not self.home.forwards:
            return
        self._forwards.load(
            [
                Forward(port.place, _host(shared.address), port.target, str(IPv4Interface(shared.address).network))
                for shared in tuple(self._shared.values())
                if shared.is_open
                for port in _published(shared)
                if ":" not in port.host_ip
            ]
        )

    def _lead_past_others(self) -> None:
        """Raises TaskFault if somebody needs it, and it can't be had."""
        aside = [one for one in tuple(self._shared.values()) if one.aside]
        detours = [
            Detour(Place(port.protocol, port.published, port.host_ip), number)
            for shared in aside
            if shared.is_open
            for port, number in zip(shared.ports, shared.aside, strict=True)
        ]
        if not aside and not self._leads_past:
            return
        try:
            self._detours.load(detours)
        except NftFailed as error:
            if detours:
                message = f"clients can't be led past a swarm's ports: {error.message}"
                raise TaskFault("agent.docker.port", message) from error
        self._leads_past = bool(aside)

    def _note(self, task_id: TaskId, shared: Shared) -> None:
        self._shared[task_id] = shared
        try:
            self._records.mkdir(mode=0o700, exist_ok=True)
            write_atomic(self._records / task_id, encode(shared))
        except OSError as error:
            log.warning("a later daemon won't know which ports a container shares: task=%s error=%s", task_id, error)


async def until_left(pid: int, targets: Set[int], patience_seconds: float) -> None:
    """Return when nobody is connected to these ports of a process any more, or after a while."""
    deadline = asyncio.get_running_loop().time() + patience_seconds
    if targets:
        await asyncio.sleep(min(patience_seconds, UNDER_WAY_SECONDS))
    while has_clients(pid, targets) and asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(_FAREWELL_PAUSE_SECONDS)


def _address_inside(container: Container) -> str:
    """The address by which the container's way out goes, if it has several: that is where its engine lets clients in."""
    if len(container.addresses) < 2:
        return next((address for address, _ in container.addresses), "")
    way_out = default_gateway(container.pid)
    return min(container.addresses, key=lambda one: (one[1] != way_out, not one[1]))[0]


def _sharable(spec: TaskSpec, *, moves: bool = False) -> tuple[Port, ...]:
    """Of a service that moves here, also those in host mode: a swarm has them."""
    modes = (PublishMode.INGRESS, PublishMode.HOST) if moves else (PublishMode.INGRESS,)
    return tuple(port for port in spec.ports if port.mode in modes and port.published and port.protocol in ("tcp", "udp"))


def _whose(shared: Shared) -> tuple[str, tuple[Port, ...]]:
    return shared.service, shared.ports


def _free_port(port: Port) -> int:
    kind = socket.SOCK_DGRAM if port.protocol == "udp" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET, kind) as free:
        free.bind(("", 0))
        number: int = free.getsockname()[1]
        return number


def _host(address: str) -> str:
    return address.partition("/")[0]


def _published(shared: Shared) -> tuple[PublishedPort, ...]:
    return tuple(
        PublishedPort(port.published, port.target, port.protocol, port.host_ip, sharers=shared.service) for port in shared.ports
    )


def _listened(shared: Shared) -> tuple[PublishedPort, ...]:
    """Where the relay listens for it."""
    own = _published(shared) if shared.has_own else ()
    aside = (
        PublishedPort(number, port.target, port.protocol, port.host_ip, sharers=shared.service)
        for port, number in zip(shared.ports, shared.aside, strict=False)
    )
    return (*own, *aside)


def _fault(unusable: PortUnusable) -> TaskFault:
    number, _, protocol = unusable.place.partition("/")
    if unusable.number != errno.EADDRINUSE:
        text = f"port {unusable.place} can't be used: {os.strerror(unusable.number).lower()}"
        return TaskFault("agent.docker.port", text)
    return TaskFault("agent.docker.port_in_use", in_use(protocol, int(number)))
