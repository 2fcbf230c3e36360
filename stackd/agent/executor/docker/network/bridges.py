"""Implements cluster networks as local Docker bridge networks, created for the first task and removed after the last.

Tasks on one node find each other through Docker's DNS, but these networks don't span nodes. Their names start with `stackd-`
and the data directory's ID, so they never collide with the user's networks. Container labels record which task uses which
network, so a restarted daemon can recover that state.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from ipaddress import IPv6Network

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, NETWORKS_LABEL, TASK_LABEL, Body, NetworkEndpoint
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.network.aliases import service_names
from stackd.base.errors import TaskFault
from stackd.base.ids import TaskId
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Pool

NETWORK_LABEL = "stackd.network"
"""The Docker network label that holds the network's name in the stackd cluster."""

_DEFAULT = NetworkEndpoint("bridge")

_BRIDGE_DRIVERS = ("", "overlay", "bridge")
"""Network drivers that are implemented as a local bridge. Others (macvlan, ipvlan, plugins) are passed to Docker as they
are.
"""

_OPTIONS = "com.docker.network."
_OVERLAY_OPTIONS = "com.docker.network.driver.overlay."


class BridgeNetworks:
    """Creates and removes the Docker bridge networks of one stackd daemon. `unlabelled` maps each network to its tasks whose
    containers were taken over, and so don't have their labels. `kept` returns the containers whose labels no longer count.
    """

    def __init__(
        self,
        engine: DockerEngine,
        data_id: str,
        unlabelled: Callable[[], Mapping[str, set[TaskId]]] = lambda: {},
        kept: Callable[[], Container[str]] = tuple,
    ) -> None:
        self._kept = kept
        self._engine = engine
        self._data_id = data_id
        self._unlabelled = unlabelled
        self._users: dict[str, set[TaskId]] | None = None
        self._known: set[str] = set()
        self._tasks: dict[TaskId, TaskContext] = {}
        self._lock = asyncio.Lock()

    def register(self, context: TaskContext) -> None:
        """Remember a task on this node, so that containers of the same stack that are created later resolve its short name
        (`db`) to its service (`shop_db`).
        """
        self._tasks[context.id] = context

    async def join(self, context: TaskContext) -> tuple[NetworkEndpoint, ...]:
        """Create the task's Docker networks if needed, and return its endpoint settings for each. The networks are kept until
        `leave` is called for the task. Raises TaskFault.
        """
        attachments = context.spec.networks
        if attachments:
            async with self._lock:
                users = await self._all_users()
                for attachment in attachments:
                    if attachment.network not in PREDEFINED:
                        users.setdefault(attachment.network, set()).add(context.id)
                        await self._ensure(self._spec(context, attachment.network))
        return endpoints_of(context, self.engine_name, tuple(self._tasks.values()))

    async def leave(self, task_id: TaskId) -> None:
        """Release a removed task's networks, and delete those that have no other users."""
        self._tasks.pop(task_id, None)
        async with self._lock:
            users = await self._all_users()
            for network in [network for network, tasks in users.items() if task_id in tasks]:
                users[network].discard(task_id)
                if not users[network]:
                    await self._remove(network)
                    del users[network]

    def clear_cache(self) -> None:
        """Clear the cache of existing networks, for example after a reconnect to Docker."""
        self._known.clear()

    @contextlib.contextmanager
    def clearing_cache_on_failure(self) -> Iterator[None]:
        """Clear the cache if the block fails, because another program may have removed a network."""
        try:
            yield
        except TaskFault:
            self.clear_cache()
            raise

    def engine_name(self, network: str) -> str:
        """Return the Docker name of a cluster network."""
        return network if network in PREDEFINED else f"stackd-{self._data_id[:8]}-{network}"

    def _spec(self, context: TaskContext, network: str) -> NetworkSpec:
        try:
            return context.networks[network]
        except KeyError:
            raise TaskFault(
                "agent.docker.network_missing", f"the manager has not sent the definition of network {network}"
            ) from None

    async def _all_users(self) -> dict[str, set[TaskId]]:
        """Return the tasks that use each network. The first call reads them from container labels and removes unused
        networks.
        """
        if self._users is None:
            users = dict(self._unlabelled())
            for own in await self._listed({DATA_LABEL: self._data_id}):
                for network in filter(None, own.get(NETWORKS_LABEL, "").split(",")):
                    users.setdefault(network, set()).add(TaskId(own.get(TASK_LABEL, "")))
            for network in await self._existing():
                if network not in users:
                    await self._remove(network)
            self._users = users
        return self._users

    async def _listed(self, labels: Mapping[str, str]) -> list[Mapping[str, str]]:
        try:
            found = await asyncio.wrap_future(self._engine.labels(labels))
        except DockerApiError as error:
            raise TaskFault("agent.docker.list", error.message) from error
        return [own for container, own in found.items() if container not in self._kept()]

    async def _existing(self) -> list[str]:
        """Return the Docker networks that this daemon has created, by their names in the stackd cluster."""
        try:
            found = await asyncio.wrap_future(self._engine.networks({DATA_LABEL: self._data_id}))
        except DockerApiError as error:
            raise TaskFault("agent.docker.list", error.message) from error
        return [own[NETWORK_LABEL] for own in found if NETWORK_LABEL in own]

    async def _ensure(self, spec: NetworkSpec) -> None:
        if spec.name in self._known:
            return
        if spec.name not in await self._existing():
            try:
                await asyncio.wrap_future(self._engine.create_network(network_body(spec, self._data_id, self.engine_name)))
            except DockerApiError as error:
                raise TaskFault("agent.docker.network", f"network {spec.name}: {error.message}") from error
        self._known.add(spec.name)

    async def _remove(self, network: str) -> None:
        """Remove a Docker network. If a container that stackd doesn't manage still uses it, it stays until the next daemon
        start.
        """
        self._known.discard(network)
        try:
            await asyncio.wrap_future(self._engine.remove_network(self.engine_name(network)))
        except DockerApiError as error:
            if error.status not in (403, 404):
                raise TaskFault("agent.docker.network", f"network {network}: {error.message}") from error


def endpoints_of(
    context: TaskContext, engine_name: Callable[[str], str], tasks: Sequence[TaskContext] = ()
) -> tuple[NetworkEndpoint, ...]:
    """Return the Docker networks that a task joins, starting with the one that sets its network mode.

    An empty result means Docker's default bridge. A task that publishes ports but has only internal networks also joins the
    default bridge, which plays the role of Swarm's ingress network. `tasks` are all tasks on this node.
    """
    attachments = context.spec.networks
    found = [_endpoint(context, attachment, engine_name, tasks) for attachment in attachments]
    found.sort(key=lambda one: (one.name not in ("host", "none"), not one.mac_address))
    internal = [a.network in context.networks and context.networks[a.network].internal for a in attachments]
    if found and context.spec.ports and all(internal):
        return (_DEFAULT, *found)
    return tuple(found)


def _endpoint(
    context: TaskContext, attachment: NetworkAttachment, engine_name: Callable[[str], str], tasks: Sequence[TaskContext]
) -> NetworkEndpoint:
    name = engine_name(attachment.network)
    if attachment.network in PREDEFINED:
        return NetworkEndpoint(name, mac_address=attachment.mac_address)
    links = _links(context.assignment.stack, attachment.network, tasks)
    names = service_names(context.assignment, attachment)
    return NetworkEndpoint(name, names, attachment.driver_options, attachment.addresses, links, attachment.mac_address)


def _links(stack: str, network: str, tasks: Sequence[TaskContext]) -> tuple[str, ...]:
    """Return Docker links that resolve each of the stack's short service names to its own service, not another stack's."""
    services: dict[str, set[str]] = {}
    for task in tasks:
        for attachment in task.spec.networks:
            if task.assignment.stack == stack and attachment.network == network:
                for name in attachment.aliases:
                    services.setdefault(name, set()).add(task.assignment.service)
    owned = sorted((name, *full) for name, full in services.items() if len(full) == 1 and name not in full)
    return tuple(f"{prefix}{full}:{prefix}{name}" for name, full in owned for prefix in ("", "tasks."))


def network_body(spec: NetworkSpec, data_id: str, engine_name: Callable[[str], str]) -> Body:
    """Return the body of `POST /networks/create` for this node's part of a cluster network."""
    bridge = spec.driver in _BRIDGE_DRIVERS
    return {
        "Name": engine_name(spec.name),
        "CheckDuplicate": True,
        "Driver": "bridge" if bridge else spec.driver,
        "Options": bridge_options(spec) if bridge else dict(spec.driver_options),
        "Internal": spec.internal,
        "EnableIPv6": spec.ipv6,
        "IPAM": {
            "Driver": spec.ipam_driver or "default",
            "Config": [_pool(pool) for pool in _pools(spec, data_id)],
            **({"Options": dict(spec.ipam_options)} if spec.ipam_options else {}),
        },
        "Labels": {**dict(spec.labels), DATA_LABEL: data_id, NETWORK_LABEL: spec.name},
    }


def bridge_options(spec: NetworkSpec) -> dict[str, str]:
    """Return the driver options that apply to a bridge. Overlay options (encryption, VXLAN IDs) only matter between nodes."""
    return {
        key: value for key, value in spec.driver_options if key.startswith(_OPTIONS) and not key.startswith(_OVERLAY_OPTIONS)
    }


def _pools(spec: NetworkSpec, data_id: str) -> Sequence[Pool]:
    """Return the network's address pools.

    If IPv6 is enabled without a pool, add a unique local subnet (RFC 4193), because older Docker versions have no default IPv6
    pools.
    """
    if not spec.ipv6 or any(":" in pool.subnet for pool in spec.pools):
        return spec.pools
    number = hashlib.sha256(f"{data_id} {spec.name}".encode()).digest()
    subnet = IPv6Network((b"\xfd" + number[:7] + bytes(8), 64))
    return (*spec.pools, Pool(subnet=str(subnet)))


def _pool(pool: Pool) -> Body:
    parts = {
        "Subnet": pool.subnet,
        "Gateway": pool.gateway,
        "IPRange": pool.ip_range,
        "AuxiliaryAddresses": dict(pool.aux_addresses),
    }
    return {key: value for key, value in parts.items() if value}
