"""The parts of a node that keep running while its role changes: the agent, its executor, and the node's certificate."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Protocol

import msgspec

from stackd.agent.agent import Agent
from stackd.agent.executor.base import Executor
from stackd.agent.executor.network.proxy_namespace import proxy_dir
from stackd.agent.host_monitor import HostMonitor
from stackd.agent.offline.mode import OfflineSettings
from stackd.agent.options import HostOptions, MembershipHooks
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.api_socket import FilesWithApiSocket, TaskApiSocket
from stackd.agent.tasks.mounted_files import FetchedFiles
from stackd.agent.tasks.state_store import FileTaskStateStore
from stackd.agent.usage.history import NodeHistory
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, NodeConfig
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import NotFound
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.daemon.clock import SystemClock
from stackd.daemon.executors import DOCKER, build_executor, choose_executor, docker_host, executor_dir, executor_warnings
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.address_watch import AddressWatch
from stackd.daemon.roles.base import Role
from stackd.daemon.roles.certificate_renewal import CertificateRenewer
from stackd.daemon.roles.clock_check import ClockCheck
from stackd.daemon.roles.dashboard_relay import ManagerChannels
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.proxy_sockets import create_sockets
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import Identity
from stackd.engine.state.values import NodeCertificate, NodeDescription
from stackd.net.constants import use_vxlan_port


class Roles(Protocol):
    """The runtime's view of the supervisor of the node's roles."""

    current_role: Role | None
    is_leaving: bool

    async def connect(self) -> Stream[FromManager, FromAgent]: ...

    def on_certificate_renewed(self) -> None: ...


class ClusterMembership:
    """The objects that a node needs in a multi-node cluster: its TLS certificate, the background task that renews it, and its
    client for calling managers.
    """

    def __init__(self, credentials: Credentials, manager_client: ManagerClient, renewal: CertificateRenewer) -> None:
        self.credentials = credentials
        self.manager_client = manager_client
        self.renewal = renewal


class NodeRuntime:
    """Builds and runs a node's agent and the renewal of its certificate, from when it has an identity until it leaves."""

    def __init__(self, options: UpOptions, data_dir: DataDir, clock: SystemClock, entropy: random.Random, roles: Roles) -> None:
        self._options = options
        self._data_dir = data_dir
        self._clock = clock
        self._entropy = entropy
        self._roles = roles
        self.membership: ClusterMembership | None = None
        self._tasks = FileTaskStateStore(data_dir.path / "agent")
        self._addresses = AddressWatch(data_dir, self._is_leader)
        self.agent: Agent | None = None
        self.clock_check = ClockCheck(clock, self._is_cut_off)
        self.contents = ContentFetcher(ContentStore(data_dir.contents), self._fetch)
        """Downloads large files that are stored outside Raft, such as image archives, from the managers to this node."""
        self.history = NodeHistory(data_dir.history, clock)
        self.api_socket = TaskApiSocket(data_dir.path)
        self.executor: Executor | None = None
        """The component that runs this node's tasks, with or without Docker, or None while the node is in no cluster."""
        self._background_tasks: list[asyncio.Task[None]] = []
        """The asyncio tasks that run the node's agent and renew its certificate. They keep running when the node is promoted or
        demoted.
        """
        self.warns_of_clear_text = False
        """True if the leader has said that this node's traffic crosses public networks unencrypted."""
        self.welcomed = asyncio.Event()
        """Set once a manager has sent this node its configuration."""

    @property
    def agent_message(self) -> str:
        """Return a description of what the node's agent is waiting for, or ""."""
        return self.agent.message if self.agent is not None else ""

    @property
    def description(self) -> NodeDescription | None:
        """Return the agent's latest description of this node, or None if the node is in no cluster."""
        return self.agent.description if self.agent is not None else None

    @property
    def network_repairs(self) -> int:
        """Return the number of times that the agent has had to repair this node's network configuration."""
        return self.agent.repair_count if self.agent is not None else 0

    def ingress_apply_seconds(self, share: float) -> float:
        """Return the given quantile of the time taken to apply recent ingress route changes, in seconds."""
        return self.agent.ingress_latency_seconds(share) if self.agent is not None else 0.0

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host."""
        if self.agent is not None:
            await self.agent.wait_idle()

    def with_executor(self, identity: Identity) -> Identity:
        """Return the node's settings, `identity`, with the way that it runs tasks (docker or process) and its Docker address
        filled in. Raises Refused("daemon.executor.changed").
        """
        known = self._data_dir.saved_identity
        executor = choose_executor(self._options, known, tasks_known=bool(self._tasks.load()))
        host = docker_host(self._options, known) if executor == DOCKER else ""
        is_explicit = self._options.executor == executor or (known is not None and known.is_executor_explicit)
        return msgspec.structs.replace(identity, executor=executor, docker_host=host, is_executor_explicit=is_explicit)

    def configured_managers(self) -> tuple[str, ...]:
        """Return the manager addresses given on the command line."""
        return tuple(str(ManagerAddress.parse(address)) for address in self._options.managers)

    def ensure_membership(self) -> ClusterMembership:
        """Return the node's certificate, its renewer and the manager client, creating them on first use. The node must have a
        certificate.
        """
        credentials = self._data_dir.credentials
        assert credentials is not None
        if self.membership is None or self.membership.credentials is not credentials:
            manager_client = ManagerClient(self._data_dir, credentials, self.configured_managers())
            renewed, alone = self._certificate_renewed, self._renew_alone
            renewal = CertificateRenewer(
                self._data_dir, credentials, manager_client, self._clock, self._entropy, renewed, alone
            )
            self.membership = ClusterMembership(credentials, manager_client, renewal)
        return self.membership

    def start_background_tasks(self, group: asyncio.TaskGroup) -> None:
        """Start the agent and certificate renewal once they are needed. They keep running across role changes."""
        names = {task.get_name() for task in self._background_tasks}
        if self.membership is not None and "renewal" not in names:
            self._background_tasks.append(group.create_task(self.membership.renewal.run(), name="renewal"))
            self._background_tasks.append(group.create_task(self._addresses.run(), name="addresses"))
            checks = self.clock_check.run(self.membership.credentials, self._other_managers)
            self._background_tasks.append(group.create_task(checks, name="clock"))
        if self._data_dir.mode is not NodeMode.IDLE and "agent" not in names:
            identity = self._data_dir.identity
            use_vxlan_port(identity.data_path_port)
            self.executor = build_executor(identity, self._data_dir.path)
            self.executor.images.pushed.connect(self.contents, self._is_manager)
            channels = ManagerChannels(identity.node_id, lambda: self._roles.current_role, self._manager_client)
            sockets = create_sockets(proxy_dir(executor_dir(identity, self._data_dir.path)), channels, self._hook_secret)
            self.agent = Agent(
                identity.node_id,
                self.executor,
                self._roles.connect,
                self._tasks,
                self._clock,
                self._entropy,
                membership=MembershipHooks(
                    certificate=self._certificate,
                    data_path_address=self._addresses.traffic_address,
                    on_config=self._apply_config,
                    on_goodbye=self._on_goodbye,
                ),
                host=HostOptions(
                    files=FilesWithApiSocket(
                        FetchedFiles(self._data_dir.files, self.contents, self._is_manager), self.api_socket
                    ),
                    mesh=RoutingMeshNode(self._data_dir.path),
                    cache=self._data_dir.cache,
                    data_dir=self._data_dir.path,
                    monitor=HostMonitor(
                        uses_docker=identity.executor == DOCKER,
                        more_warnings=lambda: (*executor_warnings(self._options, identity), *self._addresses.warnings()),
                    ),
                    access_log=self._data_dir.path / "access.log",
                    kept_requests=self._data_dir.path / "requests",
                    proxy_sockets=sockets,
                    log_archive=self._data_dir.task_logs,
                    history=self.history,
                    contents=self._data_dir.contents,
                    exclusion=self._data_dir.exclusion,
                    builds=self._data_dir.builds,
                    offline=OfflineSettings(self._data_dir.offline_state, self._offline_veto),
                ),
            )
            self._background_tasks.append(group.create_task(self.agent.run(), name="agent"))

    async def close(self) -> None:
        """End the background tasks, and leave the node's containers running."""
        for task in self._background_tasks:
            task.cancel()
        await self.contents.close()

    async def remove_cluster_data(self) -> None:
        """Remove this node's tasks, and then all its cluster data."""
        if self.agent is not None:
            await self.agent.clear()
        for task in self._background_tasks:
            task.cancel()
        if self._background_tasks:
            await asyncio.wait(self._background_tasks)
        self._background_tasks.clear()
        self.agent = self.membership = self.executor = None
        self.welcomed.clear()
        self._data_dir.reset()
        self.history = NodeHistory(self._data_dir.history, self._clock)

    def _hook_secret(self, source: str) -> str:
        return self.agent.hook_secret(source) if self.agent is not None else ""

    def _manager_client(self) -> ManagerClient | None:
        return self.membership.manager_client if self.membership is not None else None

    def _is_cut_off(self) -> bool:
        return bool(self.agent_message) and self.membership is not None and not self.membership.manager_client.is_refused

    def _other_managers(self) -> Iterable[str]:
        client = self._manager_client()
        return client.managers(but=self._data_dir.identity.advertise) if client is not None else ()

    def _offline_veto(self) -> str:
        if self._roles.is_leaving or (self.membership is not None and self.membership.manager_client.is_refused):
            return "the cluster no longer accepts this node"
        return "the daemon runs with --wait-for-leader" if self._options.waits_for_leader else ""

    def _is_manager(self) -> bool:
        """Return True if the files on disk make this node a manager, which holds even while it restarts in that role. A manager
        keeps files such as image archives for other nodes, and must not delete them as unused.
        """
        return self._data_dir.mode in (NodeMode.ALONE, NodeMode.MANAGER)

    async def _fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        """Yield the chunks of a stored file, such as an image archive, downloaded by digest from the other managers. Raises
        NotFound in a single-node cluster, which has nowhere to download from.
        """
        if self.membership is None:
            raise NotFound("content.missing", f"content {digest[:12]} is no longer available on any node")
        own = self._data_dir.identity.advertise if self._data_dir.mode is NodeMode.MANAGER else ""
        async with aclosing(self.membership.manager_client.fetch(digest, offset, but=own)) as pieces:
            async for piece in pieces:
                yield piece

    def _is_leader(self) -> bool:
        role = self._roles.current_role
        return is_manager(role) and role.manager.managers.is_leader

    def _certificate(self) -> NodeCertificate | None:
        return self.membership.renewal.certificate() if self.membership is not None else None

    def _apply_config(self, config: NodeConfig) -> None:
        if self.membership is not None:
            self.membership.renewal.apply_config(config)
            self.membership.manager_client.on_welcome()
        self.warns_of_clear_text = config.warns_of_clear_text
        self.welcomed.set()

    def _on_goodbye(self, goodbye: Goodbye) -> None:
        if self.membership is not None:
            self.membership.manager_client.on_goodbye(goodbye)

    def _renew_alone(self) -> None:
        """Sign a replacement for this node's expired certificate locally, without contacting another node. Do nothing unless
        the node is a manager, which has the CA key.
        """
        if is_manager(self._roles.current_role):
            self._roles.current_role.renew_expired()

    def _certificate_renewed(self) -> None:
        """Report a renewed certificate to the managers, and change role if it promotes or demotes the node."""
        if self.agent is not None:
            self.agent.send_heartbeat_now()
        self._roles.on_certificate_renewed()
