"""The supervisor, which runs the role that the node's data directory and certificate specify.

The supervisor doesn't choose roles. A command (`local_api/node.py`), a renewed certificate or an ended role changes the data
directory, and the supervisor reads the next role from there, so a restart at any point resumes correctly. The agent runs from
when the node has an identity until it leaves the cluster, and role changes don't affect tasks.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING

import msgspec

from stackd import __version__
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
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, NodeConfig
from stackd.api.control.service import VersionResponse
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.daemon.clock import SystemClock
from stackd.daemon.executors import (
    DOCKER,
    build_executor,
    choose_executor,
    docker_host,
    executor_dir,
    executor_warnings,
    import_executor,
)
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.address_watch import AddressWatch
from stackd.daemon.roles.base import (
    ALONE,
    IDLE,
    IS_LOCKED,
    LOCKED,
    NO_CLUSTER,
    NOT_A_MANAGER,
    NonManagerHandlers,
    Role,
    WaitingRole,
)
from stackd.daemon.roles.certificate_renewal import CertificateRenewer
from stackd.daemon.roles.dashboard_relay import ManagerChannels
from stackd.daemon.roles.listen_addresses import (
    Addresses,
    is_local_address,
    remember_local_address,
    update_addresses,
)
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.roles.manager_code import is_manager, load_manager_code
from stackd.daemon.roles.proxy_sockets import create_sockets
from stackd.daemon.roles.worker import WorkerRole
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import Identity, new_identity
from stackd.engine.state.values import NodeCertificate, NodeDescription
from stackd.engine.state.values import Role as NodeRole
from stackd.manager.core.watermark import Watermark
from stackd.net.constants import use_vxlan_port
from stackd.security.keyring import NodeKeys
from stackd.util.build_commit import build_commit

if TYPE_CHECKING:
    from stackd.daemon.metrics import Metrics

log = logging.getLogger(__name__)

_LOCKED = ("security.key.locked", "security.key.wrong_unlock_key")


class ClusterMembership:
    """The objects that a node needs in a multi-node cluster: its TLS certificate, the background task that renews it, and its
    client for calling managers.
    """

    def __init__(self, credentials: Credentials, manager_client: ManagerClient, renewal: CertificateRenewer) -> None:
        self.credentials = credentials
        self.manager_client = manager_client
        self.renewal = renewal


class Supervisor:
    """Runs the node's roles (idle, locked, worker or manager) one after another, from `run` until `stop`."""

    def __init__(
        self, options: UpOptions, data_dir: DataDir, stop: Callable[[], Awaitable[None]], metrics: Metrics | None = None
    ) -> None:
        """Create the supervisor. `stop` is called when a client asks to stop the daemon."""
        self.options = options
        self.data_dir = data_dir
        self.clock = SystemClock()
        self.entropy = random.SystemRandom()
        self.unlock_key = ""
        """The manager's unlock key, if known. It is kept so that role changes don't require entering it again."""
        self.current_role: Role | None = None
        """The current role, or None during a role change."""
        self.membership: ClusterMembership | None = None
        self._stop_daemon = stop
        self._metrics = metrics
        self._changes = Watermark()
        self._switch_requested = asyncio.Event()
        self._stopping = False
        self._leaving = False
        self._between_roles: Callable[[], None] | None = None
        self._tasks = FileTaskStateStore(data_dir.path / "agent")
        self._addresses = AddressWatch(data_dir, self._is_leader)
        self._agent: Agent | None = None
        self.contents = ContentFetcher(ContentStore(data_dir.contents), self._fetch)
        """Downloads large files that are stored outside Raft, such as image archives, from the managers to this node."""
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
        self._failure: StackdError | None = None
        """The error that ended the loop which runs the node as a manager or worker, or None while that loop is running."""

    # Interface for commands and the local API

    @property
    def role(self) -> Role:
        """Return the current role. Raises Unavailable during a role change."""
        if self.current_role is None:
            raise Unavailable("daemon.changing", "this node is changing its role", hint="try again in a moment")
        return self.current_role

    @property
    def changes(self) -> int:
        """Return the number of times that this daemon has entered a role, such as worker or manager. Callers use it to wait for
        the next change.
        """
        return self._changes.index

    async def wait_past(self, changes: int) -> None:
        """Wait until the daemon has entered a role, such as worker or manager, more than `changes` times. Raises StackdError if
        the daemon stops or fails first.
        """
        await self._changes.wait_past(changes)
        self.check()

    def check(self) -> None:
        """Raise a StackdError with the reason if the daemon has stopped or failed, so that callers don't keep waiting for it to
        become a manager or worker.
        """
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    def has_autolock(self) -> bool:
        """Return True if this node would need an unlock key after a restart."""
        return is_manager(self.current_role) and bool(self.current_role.unlock_key)

    def switch_role(self) -> None:
        """Switch the node to the role (such as worker or manager) that its data directory now specifies."""
        self._switch_requested.set()

    def run_between_roles(self, action: Callable[[], None]) -> None:
        """Call `action` at the next role switch, while no role uses the Raft log. It must not raise."""
        self._between_roles = action

    def leave_cluster(self) -> None:
        """Leave the cluster, removing all tasks and cluster data from this host."""
        self._leaving = True
        self._switch_requested.set()

    def stop(self) -> None:
        """Stop the node, leaving its tasks running."""
        self._stopping = True
        self._switch_requested.set()

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host."""
        if self._agent is not None:
            await self._agent.wait_idle()

    @property
    def agent(self) -> Agent | None:
        """Return the node's agent, or None while the node is in no cluster."""
        return self._agent

    @property
    def agent_message(self) -> str:
        """Return a description of what the node's agent is waiting for, or ""."""
        return self._agent.message if self._agent is not None else ""

    @property
    def description(self) -> NodeDescription | None:
        """Return the agent's latest description of this node, or None if the node is in no cluster."""
        return self._agent.description if self._agent is not None else None

    def with_executor(self, identity: Identity) -> Identity:
        """Return the node's settings, `identity`, with the way that it runs tasks (docker or process) and its Docker address
        filled in. Raises Refused("daemon.executor.changed").
        """
        known = self.data_dir.saved_identity
        executor = choose_executor(self.options, known, tasks_known=bool(self._tasks.load()))
        host = docker_host(self.options, known) if executor == DOCKER else ""
        is_explicit = self.options.executor == executor or (known is not None and known.is_executor_explicit)
        return msgspec.structs.replace(identity, executor=executor, docker_host=host, is_executor_explicit=is_explicit)

    def create_cluster(self, data_path_port: int = 0) -> None:
        """Initialize the data directory as a single-node cluster. Propagates errors from creating the keys and the log."""
        identity = self.with_executor(self.data_dir.saved_identity or new_identity(self.entropy, ""))
        self.data_dir.save(msgspec.structs.replace(identity, data_path_port=data_path_port))
        self.data_dir.open_log(self.data_dir.open_keys())

    @property
    def network_repairs(self) -> int:
        """Return the number of times that the agent has had to repair this node's network configuration."""
        return self._agent.repair_count if self._agent is not None else 0

    def ingress_apply_seconds(self, share: float) -> float:
        """Return the given quantile of the time taken to apply recent ingress route changes, in seconds."""
        return self._agent.ingress_latency_seconds(share) if self._agent is not None else 0.0

    # The role loop

    async def run(self) -> None:
        """Run the node as a manager, as a worker or outside any cluster, following its role changes, until it is stopped.
        Raises an ExceptionGroup if a role fails to start or continue, and StackdError if the command line has unusable
        addresses.
        """
        self._apply_address_options()
        try:
            await self._run_roles()
        except ExceptionGroup as errors:
            self._end(
                reason_of(errors)
                or Unavailable("daemon.broken", "the daemon stopped because of an internal error", hint="see the daemon's log")
            )
            raise
        self._end(_stopping())

    def _end(self, why: StackdError) -> None:
        """Record why the daemon has stopped running the node, and wake all callers that are waiting for it to become a manager
        or worker.
        """
        self._failure = why
        self.current_role = None
        self._changes.advance(self._changes.index + 1)

    async def _run_roles(self) -> None:
        """Run the node's current role (idle, locked, worker or manager), then each following one, until the daemon stops."""
        async with asyncio.TaskGroup() as group:
            while not self._stopping:
                self._switch_requested.clear()
                if self._leaving:
                    await self._remove_cluster_data()
                if action := self._between_roles:
                    self._between_roles = None
                    await asyncio.to_thread(action)
                async with self._next_role() as role:
                    self._start_background_tasks(group)
                    self.current_role = role
                    await self._wait_until_ready(role)
                    self._changes.advance(self._changes.index + 1)
                    if role.state == IDLE:
                        group.create_task(
                            asyncio.to_thread(import_executor, self.options, self.data_dir.saved_identity), name="import"
                        )
                    over = await self._wait_for_role_end(role)
                    self.current_role = None
                if isinstance(role, WorkerRole) or is_manager(role):
                    self.unlock_key = role.unlock_key
                if over and is_manager(role):
                    self.data_dir.remove_manager_state()
            for task in self._background_tasks:
                task.cancel()
            await self.contents.close()

    def _apply_address_options(self) -> None:
        """Save the listen, advertise and manager addresses from the command line, if the node is in a cluster. A manager later
        reports a changed advertise address to the leader (`advertise.py`).

        Raises Refused("daemon.address.gone") if a manager's listen address is no longer on this host, or errors from resolving
        the addresses.
        """
        identity = self.data_dir.saved_identity
        if identity is None or not identity.advertise:
            return
        former = Addresses(ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise))
        now = update_addresses(former, self.options.listen, self.options.advertise)
        managers = tuple(dict.fromkeys((*self._configured_managers(), *identity.managers)))
        self.data_dir.save(
            msgspec.structs.replace(identity, listen=str(now.listen), advertise=str(now.advertise), managers=managers)
        )
        if self.data_dir.mode is not NodeMode.MANAGER:
            return
        if not is_local_address(now.listen.host):
            hint = (
                "if the address has changed, run `stackd daemon --advertise-addr ADDRESS`, and add --manager-addr "
                "ADDRESS for each other manager that has also moved"
            )
            raise Refused("daemon.address.gone", f"this host no longer has the address {now.listen.host}", hint=hint)
        if not is_local_address(now.advertise.host):
            log.warning(
                "the advertise address is not on this host: advertised=%s; change it with --advertise-addr", now.advertise
            )

    @asynccontextmanager
    async def _next_role(self) -> AsyncIterator[Role]:
        """Run the node in the role (idle, locked, worker or manager) that its data directory specifies, inside the `with`
        block.
        """
        data_dir = self.data_dir
        if data_dir.mode is NodeMode.MANAGER and self._is_demoted():
            data_dir.remove_manager_state()
        match data_dir.mode:
            case NodeMode.IDLE:
                yield WaitingRole(IDLE, NO_CLUSTER, self._non_manager_router(NO_CLUSTER))
            case NodeMode.WORKER:
                data_dir.save(self.with_executor(data_dir.identity))
                calls = self._non_manager_router(NOT_A_MANAGER, data_dir.identity.node_id)
                yield WorkerRole(data_dir, self._ensure_membership().manager_client, calls)
            case NodeMode.ALONE | NodeMode.MANAGER:
                data_dir.save(self.with_executor(data_dir.identity))
                if (keys := self._keys()) is None:
                    calls = self._non_manager_router(IS_LOCKED, data_dir.identity.node_id)
                    yield WaitingRole(
                        LOCKED, IS_LOCKED, calls, self._ensure_membership().manager_client if data_dir.credentials else None
                    )
                    return
                async with self._run_manager(keys) as role:
                    yield role

    @asynccontextmanager
    async def _run_manager(self, keys: NodeKeys) -> AsyncIterator[Role]:
        await load_manager_code()
        from stackd.daemon.roles.control_factory import ControlFactory
        from stackd.daemon.roles.manager import ManagerNetwork, run_manager

        network = None
        if self.data_dir.credentials is not None:
            remember_local_address(self.data_dir)
            identity, membership = self.data_dir.identity, self._ensure_membership()
            address, advertised = ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise)
            network = ManagerNetwork(membership.credentials, membership.manager_client, address, advertised)
        controls = ControlFactory(self.options, self.wait_idle, self._stop_daemon, self._metrics)
        async with run_manager(self.data_dir, keys, network, self.clock, controls, self.contents) as role:
            yield role

    def _non_manager_router(self, why: Refused, node_id: str = "") -> RpcRouter:
        """Build the router of a node that isn't a manager, which rejects cluster calls with `why`."""
        version = VersionResponse(
            version=__version__, commit=build_commit(), data_dir=str(self.options.data_dir), pid=os.getpid(), node_id=node_id
        )
        called = self._metrics.called if self._metrics is not None else None
        return RpcRouter(handlers_of(NonManagerHandlers(why, version, self._stop_daemon)), otherwise=why, called=called)

    def _is_demoted(self) -> bool:
        credentials = self.data_dir.credentials
        return credentials is not None and credentials.presented.node.role is NodeRole.WORKER

    def _keys(self) -> NodeKeys | None:
        """Open the manager's keys, or return None if the unlock key is missing or wrong. Propagates other errors."""
        try:
            return self.data_dir.open_keys(self.unlock_key)
        except StackdError as error:
            if error.code not in _LOCKED:
                raise
            return None

    def _configured_managers(self) -> tuple[str, ...]:
        """Return the manager addresses given on the command line."""
        return tuple(str(ManagerAddress.parse(address)) for address in self.options.managers)

    def _ensure_membership(self) -> ClusterMembership:
        """Return the node's certificate, its renewer and the manager client, creating them on first use. The node must have a
        certificate.
        """
        credentials = self.data_dir.credentials
        assert credentials is not None
        if self.membership is None or self.membership.credentials is not credentials:
            manager_client = ManagerClient(self.data_dir, credentials, self._configured_managers())
            renewed, alone = self._certificate_renewed, self._renew_alone
            renewal = CertificateRenewer(self.data_dir, credentials, manager_client, self.clock, self.entropy, renewed, alone)
            self.membership = ClusterMembership(credentials, manager_client, renewal)
        return self.membership

    async def _wait_until_ready(self, role: Role) -> None:
        """Wait until a single-node cluster has registered its own node, because no task can be scheduled before that."""
        if role.state == ALONE and is_manager(role):
            await role.wait_registered()

    async def _wait_for_role_end(self, role: Role) -> bool:
        """Wait until the node should change its role. Return True if the current role ended by itself, as on a promotion or
        demotion.
        """
        turned, over = asyncio.ensure_future(self._switch_requested.wait()), asyncio.ensure_future(role.wait_ended())
        try:
            await asyncio.wait((turned, over), return_when=asyncio.FIRST_COMPLETED)
            if not over.done():
                return False
            over.result()
            return True
        finally:
            turned.cancel()
            over.cancel()

    # The agent and the certificate

    def _hook_secret(self, source: str) -> str:
        return self._agent.hook_secret(source) if self._agent is not None else ""

    def _start_background_tasks(self, group: asyncio.TaskGroup) -> None:
        """Start the agent and certificate renewal once they are needed. They keep running across role changes."""
        names = {task.get_name() for task in self._background_tasks}
        if self.membership is not None and "renewal" not in names:
            self._background_tasks.append(group.create_task(self.membership.renewal.run(), name="renewal"))
            self._background_tasks.append(group.create_task(self._addresses.run(), name="addresses"))
        if self.data_dir.mode is not NodeMode.IDLE and "agent" not in names:
            identity = self.data_dir.identity
            use_vxlan_port(identity.data_path_port)
            self.executor = build_executor(identity, self.data_dir.path)
            self.executor.images.pushed.connect(self.contents, self._is_manager)
            channels = ManagerChannels(identity.node_id, lambda: self.current_role, self._manager_client)
            sockets = create_sockets(proxy_dir(executor_dir(identity, self.data_dir.path)), channels, self._hook_secret)
            self._agent = Agent(
                identity.node_id,
                self.executor,
                self._connect,
                self._tasks,
                self.clock,
                self.entropy,
                membership=MembershipHooks(
                    certificate=self._certificate,
                    data_path_address=self._addresses.traffic_address,
                    on_config=self._apply_config,
                    on_goodbye=self._on_goodbye,
                ),
                host=HostOptions(
                    files=FilesWithApiSocket(
                        FetchedFiles(self.data_dir.files, self.contents, self._is_manager), self.api_socket
                    ),
                    mesh=RoutingMeshNode(self.data_dir.path),
                    cache=self.data_dir.cache,
                    data_dir=self.data_dir.path,
                    monitor=HostMonitor(
                        uses_docker=identity.executor == DOCKER,
                        more_warnings=lambda: (*executor_warnings(self.options, identity), *self._addresses.warnings()),
                    ),
                    access_log=self.data_dir.path / "access.log",
                    proxy_sockets=sockets,
                    log_archive=self.data_dir.task_logs,
                    contents=self.data_dir.contents,
                    builds=self.data_dir.builds,
                    offline=OfflineSettings(self.data_dir.offline_state, self._offline_veto),
                ),
            )
            self._background_tasks.append(group.create_task(self._agent.run(), name="agent"))

    def _manager_client(self) -> ManagerClient | None:
        return self.membership.manager_client if self.membership is not None else None

    def _offline_veto(self) -> str:
        if self._leaving or (self.membership is not None and self.membership.manager_client.is_refused):
            return "the cluster no longer accepts this node"
        return "the daemon runs with --wait-for-leader" if self.options.waits_for_leader else ""

    def _is_manager(self) -> bool:
        """Return True if the files on disk make this node a manager, which holds even while it restarts in that role. A manager
        keeps files such as image archives for other nodes, and must not delete them as unused.
        """
        return self.data_dir.mode in (NodeMode.ALONE, NodeMode.MANAGER)

    async def _remove_cluster_data(self) -> None:
        """Remove this node's tasks, and then all its cluster data."""
        if self._agent is not None:
            await self._agent.clear()
        for task in self._background_tasks:
            task.cancel()
        if self._background_tasks:
            await asyncio.wait(self._background_tasks)
        self._background_tasks.clear()
        self._agent = self.membership = self.executor = None
        self.welcomed.clear()
        self.data_dir.reset()
        self._leaving = False

    async def _connect(self) -> Stream[FromManager, FromAgent]:
        if self._stopping or self._leaving:
            raise _stopping()
        return await self.role.connect()

    async def _fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        """Yield the chunks of a stored file, such as an image archive, downloaded by digest from the other managers. Raises
        NotFound in a single-node cluster, which has nowhere to download from.
        """
        if self.membership is None:
            raise NotFound("content.missing", f"content {digest[:12]} is no longer available on any node")
        own = self.data_dir.identity.advertise if self.data_dir.mode is NodeMode.MANAGER else ""
        async with aclosing(self.membership.manager_client.fetch(digest, offset, but=own)) as pieces:
            async for piece in pieces:
                yield piece

    def _is_leader(self) -> bool:
        role = self.current_role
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
        if is_manager(self.current_role):
            self.current_role.renew_expired()

    def _certificate_renewed(self) -> None:
        """Report a renewed certificate to the managers, and change role if it promotes or demotes the node."""
        if self._agent is not None:
            self._agent.send_heartbeat_now()
        if isinstance(self.current_role, WorkerRole):
            self.current_role.certificate_renewed()
        if is_manager(self.current_role) and self._is_demoted():
            self._switch_requested.set()


def reason_of(errors: ExceptionGroup[Exception]) -> StackdError | None:
    """Return the first StackdError in an exception group, or None if it contains an unexpected exception, whose traceback must
    be kept.
    """
    ours, bugs = errors.split(StackdError)
    if ours is None or bugs is not None:
        return None
    first: Exception = ours
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    return first if isinstance(first, StackdError) else None


def _stopping() -> Unavailable:
    return Unavailable("daemon.stopping", "the daemon is stopping")
