"""The daemon's manager role: the Raft log and member, the manager itself, and its three listeners.

`run_manager` opens these in dependency order and closes them in reverse: listeners first, the log last. A standalone node has
no certificates and no listeners, and its agent connects through an in-memory stream.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from stackd.agent.disk_usage import measure_disks
from stackd.agent.usage.history import NodeHistory
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye
from stackd.api.cluster import CHECK_MEMBERSHIP, CLUSTER_METHODS, EPOCH
from stackd.api.content import CONTENT_METHODS, FREE_CONTENTS, HOLD_CONTENTS
from stackd.api.control.methods import METHODS
from stackd.api.dashboard_relay import RELAY_DASHBOARD
from stackd.api.directories import DIRECTORY_METHODS
from stackd.api.rpc.method import Empty, Unary
from stackd.api.rpc.metrics import CallObserver
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.rpc.stream import Stream, memory_pair
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.agent_stream import dispatcher_handlers
from stackd.api.transport.forwarding import by_certificate
from stackd.api.transport.join_protocol import serve_joiners
from stackd.api.transport.leader_route import LeaderRoute
from stackd.api.transport.mtls import peer_of, serve_tls
from stackd.api.transport.node_client import call_manager
from stackd.api.transport.server import grpc_handlers
from stackd.base.errors import StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SteadyClock
from stackd.content.fetcher import ContentFetcher
from stackd.daemon.clock import SystemClock
from stackd.daemon.roles.advertise import keep_address
from stackd.daemon.roles.base import ALONE, MANAGER, REMOVED
from stackd.daemon.roles.control_factory import ControlFactory
from stackd.daemon.roles.dashboard_backend import DashboardBackend
from stackd.daemon.roles.dashboard_sessions import DashboardManager
from stackd.daemon.roles.dashboard_url import dashboard_url
from stackd.daemon.roles.directories.peer_calls import PeerCalls
from stackd.daemon.roles.directories.supplier import DirectorySupplier
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.roles.removal_watch import wait_excluded, wait_removed
from stackd.daemon.roles.source_previews import MirrorPreviews
from stackd.daemon.roles.sources import SourceController
from stackd.daemon.roles.tag_lookup import RegistryTagLookup, are_lookups_disabled
from stackd.daemon.state.ca_copy import CaCopy, renew_if_expired
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.admit.inputs import Input
from stackd.engine.state.model import Node as NodeRecord
from stackd.engine.state.routes.lookups import dashboard_origins
from stackd.engine.state.store import Store
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.manager.auth.peer_check import PeerCheck
from stackd.manager.builds.runner import BuildRunner
from stackd.manager.cluster.disk_handover import DiskHandover
from stackd.manager.control.build import Control
from stackd.manager.core.faults import Work
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.dispatcher.dispatcher import reject_agent
from stackd.manager.dispatcher.local_images import LocalCopies, find_local_copies
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.push import ImagePushHandlers
from stackd.manager.images.space import space_controller
from stackd.manager.manager import Manager, ManagerDeps
from stackd.manager.networks.attached_containers import AttachedContainerHandlers
from stackd.net.probes import liveness
from stackd.raft.address import listen
from stackd.raft.credentials import PeerCredentials
from stackd.raft.member import ClusterMember
from stackd.raft.membership import decode_membership
from stackd.raft.peers import Hello
from stackd.raft.transport import TlsPeers
from stackd.security.authority import check_unexpired
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose
from stackd.security.tls import mutual_context

log = logging.getLogger(__name__)

_REMOVED = "raft.member.removed"


@dataclass(frozen=True, slots=True)
class ManagerNetwork:
    """Credentials and addresses with which a manager serves other nodes. A standalone manager has none."""

    credentials: Credentials
    reach: ManagerClient
    listen: ManagerAddress
    advertise: ManagerAddress


class ManagerRole:
    """The daemon's role while this node is a manager. The role ends when the node is removed from Raft, or excluded."""

    def __init__(
        self,
        manager: Manager,
        member: ClusterMember,
        control: Control,
        contents: ContentReplicator,
        directories: DirectorySupplier,
        group: asyncio.TaskGroup,
        network: ManagerNetwork | None,
        renew_expired: Callable[[], None],
        called: CallObserver | None,
    ) -> None:
        """Create the manager role. `called` is invoked for each RPC. `renew_expired` renews this node's expired certificate
        without contacting a peer.
        """
        self.manager = manager
        self.member = member
        self.renew_expired = renew_expired
        self.message = ""
        self.excluded_by = ""
        """The address of the manager that has continued the cluster without this one, if that has ended the role."""
        self.state = ALONE if network is None else MANAGER
        self._group = group
        self._network = network
        self._route = None
        if network is not None:
            self._route = LeaderRoute(self._remote_leader, network.credentials.material, group)
        dashboard = DashboardManager(
            calls=lambda: self.calls,
            writer=lambda: manager.writer,
            node_id=lambda: manager.managers.me,
            has_leader=self.has_leader,
        )
        self.calls: RpcRouter = RpcRouter(
            control.handlers
            | handlers_of(
                manager.cluster,
                contents,
                contents.space,
                directories,
                ImagePushHandlers(contents, manager.writer),
                AttachedContainerHandlers(manager.writer),
                DashboardBackend(dashboard),
            ),
            access=manager.access,
            leader=self._route.leader if self._route is not None else None,
            called=called,
        )

    def has_leader(self) -> bool:
        """Return True if this manager follows a leader, or leads and has applied all earlier entries."""
        return self.manager.managers.is_follower or self.manager.writer.is_leader

    def _remote_leader(self) -> ManagerAddress | None:
        """Return the leader's address, or None if this manager is the leader.

        A newly elected leader serves no request until it has applied all previously acknowledged entries. Raises
        Unavailable("manager.no_leader"), or Refused("daemon.removed") if this node was removed from the cluster.
        """
        try:
            address = self.manager.managers.remote_leader()
        except Unavailable:
            if self._network is not None and self._network.reach.is_removed:
                raise REMOVED from None
            if self._network is not None:
                check_unexpired(self._network.credentials.material().roots, SystemClock().now())
            raise
        if address is None and not self.manager.writer.is_leader:
            raise Unavailable(
                "manager.no_leader", "this manager was just elected leader and is not ready yet", hint="try again in a moment"
            )
        if address is None or self._network is None:
            return address
        return ManagerAddress.parse(self._network.reach.address_for(str(address)))

    @property
    def unlock_key(self) -> str:
        """Return the key that locks this manager's keys, or "" if autolock is off."""
        return self.manager.autolock.opened()

    async def connect(self) -> Stream[FromManager, FromAgent]:
        """Open the stream from this node's agent to the leader's dispatcher: in memory if this node is the leader, and
        otherwise over the network.
        """
        network, managers = self._network, self.manager.managers
        if network is None or managers.is_leader:
            return self._connect_locally()
        if managers.leader_address:
            network.reach.redirect(managers.leader_address)
        return await network.reach.stream(but=str(network.advertise))

    def _connect_locally(self) -> Stream[FromManager, FromAgent]:
        ours, theirs = memory_pair()
        node_id = self.manager.managers.me
        host = self._network.advertise.host if self._network is not None else ""
        founder = NodeRecord(id=node_id, created_at=self.manager.writer.view.now, role=Role.MANAGER)
        session = self.manager.role.serve(theirs, address=host, node=founder, peer=node_id)
        self._group.create_task(session, name="session")
        return ours

    async def serve_agent(self, stream: Stream[FromAgent, FromManager], context: Any) -> None:
        """Check the certificate of a node's agent that has connected to this manager, then run its dispatcher session. An
        unauthorized agent is sent the reason and disconnected.
        """
        try:
            peer = peer_of(context)
            node_id = self.manager.access.authorize_agent(peer)
        except StackdError as error:
            await reject_agent(stream, Goodbye(reason=error.message, code=error.code))
            return
        await self.manager.role.serve(stream, address=peer.address, peer=node_id)

    async def wait_registered(self) -> None:
        """Wait until this node's own agent is recorded in the cluster state. Return at once if the disk is full, because
        nothing can be recorded then, possibly for a long time.
        """
        writer = self.manager.writer
        if self.member.storage_error is not None:
            return
        await writer.wait_ready()
        while self.manager.managers.me not in writer.view.node_statuses:
            await writer.applied.wait_past(writer.applied.index)

    async def wait_ended(self) -> None:
        waits = [asyncio.ensure_future(self._wait_removal_applied())]
        if self._network is not None:
            waits.append(asyncio.ensure_future(wait_removed(self.member, partial(self._network.reach.call, CHECK_MEMBERSHIP))))
            waits.append(asyncio.ensure_future(self._wait_excluded()))
        try:
            await next(asyncio.as_completed(waits))
        finally:
            for wait in waits:
                wait.cancel()
        if self.excluded_by:
            log.warning("this node is no longer a manager: the cluster was recovered without it: manager=%s", self.excluded_by)
        else:
            log.warning("this node is no longer a manager: it was removed from the managers")

    async def _wait_excluded(self) -> None:
        call = _make_peer_client(self._network, EPOCH)
        self.excluded_by = await wait_excluded(self.member, self.manager.managers.me, lambda address: call(address, Empty()))

    async def _wait_removal_applied(self) -> None:
        """Wait until the Raft member has stopped because of its removal. Raises the error if it stops for another reason."""
        error = await self.member.wait_failed()
        if error.code != _REMOVED:
            raise error

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Serve nodes, remote clients and join requests inside the block. Raises Refused("api.listen.failed")."""
        if self._network is None:
            yield
            return
        manager, network = self.manager, self._network
        material, address = network.credentials.material, network.listen
        methods = (*METHODS, *CLUSTER_METHODS, *CONTENT_METHODS, *DIRECTORY_METHODS, RELAY_DASHBOARD)
        handlers = (
            *grpc_handlers(
                methods, lambda _: self.calls, by_certificate(manager.access.identify), managers=manager.managers.addresses
            ),
            dispatcher_handlers(self.serve_agent),
        )
        async with AsyncExitStack() as listeners:
            await listeners.enter_async_context(serve_tls(str(address), material, handlers))
            await listeners.enter_async_context(serve_joiners(address.host, address.port + 2, material, manager.joiners))
            yield

    async def close(self) -> None:
        await self.manager.role.close()
        if self._route is not None:
            await self._route.close()


@asynccontextmanager
async def run_manager(
    home: DataDir,
    keys: NodeKeys,
    network: ManagerNetwork | None,
    clock: SteadyClock,
    controls: ControlFactory,
    carrier: ContentFetcher,
    history: NodeHistory,
) -> AsyncIterator[ManagerRole]:
    """Run a manager inside the `with` block. `carrier` downloads blobs to this node. Raises StackdError if startup fails."""
    copy = CaCopy(home.path)

    def renew_expired() -> None:
        if network is not None:
            renew_if_expired(network.credentials, copy, keys.cluster.sealer(Purpose.AUTHORITY), clock)

    renew_expired()
    state = _StoreHolder()
    member = _create_member(home, keys, network, state, controls.options.managers)
    snapshot = await member.start(is_paused=network is not None)  # `ManagerRole.wait_ended` resumes it
    try:
        state.store = Store() if snapshot is None else Store.restore(snapshot)
        deps = ManagerDeps(
            node_id=home.identity.node_id,
            cluster_id=home.identity.cluster_id,
            store=state.store,
            consensus=member,
            cluster_key=keys.cluster,
            key_file=keys,
            trusted_roots=lambda: network.credentials.material().roots if network is not None else b"",
        )
        source_controller = SourceController(controls.options, deps.node_id, keys.cluster, clock)
        tag_lookup = RegistryTagLookup(home, lambda: manager.writer.view, keys.cluster.open_blob)

        async def submit(report: Input) -> None:
            await manager.writer.submit(report)

        async def find_copies(images: Sequence[str]) -> Mapping[str, LocalCopies]:
            if are_lookups_disabled():
                return {}
            return await find_local_copies(manager.writer.view, manager.role.session, images)

        async def find_volumes(service: str) -> tuple[str, ...] | None:
            return await manager.paths.image_volumes(service)

        tags = TagResolver(lambda: manager.writer.view, tag_lookup.resolve, submit, find_copies, find_volumes)
        previews = MirrorPreviews(source_controller.open_reader, lambda: manager.writer, lambda: contents)
        builds = BuildRunner(
            source_controller.last_snapshot, lambda source, commit: previews.read(source, "", commit), keys.cluster
        )
        handover = DiskHandover(deps.node_id, lambda: manager.writer.view, member, lambda: measure_disks([str(home.path)]))
        controllers = (
            handover.controller,
            source_controller.controller,
            tags.controller,
            builds.controller,
            space_controller(lambda: contents.space),
        )
        manager: Manager = Manager(
            deps,
            clock,
            random.SystemRandom(),
            controllers=controllers,
            meter=controls.metrics,
            tags=tags,
            previews=previews,
            polls_usage=True,
            probe=liveness.answers,
            dashboard=lambda: dashboard_url(controls.options, home.identity.advertise, dashboard_origins(manager.writer.view)),
        )
        history.add_records((*manager.writer.view.releases.values(), *manager.writer.view.events.values()))
        manager.writer.listen(lambda changes: history.add_records(changes.puts))
        contents: ContentReplicator = ContentReplicator(
            carrier,
            manager.writer,
            member,
            manager.managers,
            _make_peer_client(network, HOLD_CONTENTS),
            _make_peer_client(network, FREE_CONTENTS),
        )
        source_controller.attach(manager.writer, contents, tags, manager.paths)
        builds.attach(manager.writer, contents, manager.role.session)
        directories = DirectorySupplier(deps.node_id, manager.writer, source_controller.directories)
        if network is not None:
            copy.follow(manager.writer)
            source_controller.connect(PeerCalls(manager.managers, network.reach, network.credentials.material))
        ending = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            life = group.create_task(
                ignore_shutdown_errors(
                    _run_background_tasks(manager, contents, network, source_controller, directories), ending
                ),
                name="manager",
            )
            control = controls.control(manager, keys, source_controller, contents, tags, builds.progress)
            role = ManagerRole(manager, member, control, contents, directories, group, network, renew_expired, controls.called)
            async with role.listening():
                yield role
            await role.close()
            ending.set()
            life.cancel()
    finally:
        await member.close()


def _make_peer_client[Q, A](network: ManagerNetwork | None, method: Unary[Q, A]) -> Callable[[str, Q], Awaitable[A]]:
    """Return a function that calls `method` on the manager at an address."""

    async def call(address: str, request: Q) -> A:
        assert network is not None
        return await call_manager(network.reach.address_for(address), network.credentials.material(), method, request)

    return call


async def _run_background_tasks(
    manager: Manager,
    contents: ContentReplicator,
    network: ManagerNetwork | None,
    source_controller: SourceController,
    directories: DirectorySupplier,
) -> None:
    """Run all of the manager's background tasks until cancelled."""
    keep_running = manager.writer.faults.keep_running
    async with asyncio.TaskGroup() as group:
        group.create_task(manager.run(), name="manager's parts")
        group.create_task(keep_running(Work("background", "replicate content", "cluster"), contents.run), name="contents")
        group.create_task(source_controller.raise_if_refused(), name="initial source")
        if network is not None:
            supply = keep_running(Work("background", "supply its directories", "cluster"), directories.run)
            group.create_task(supply, name="directories")
            address = partial(
                keep_address, manager.managers, manager.consensus, network.advertise, network.credentials.material
            )
            group.create_task(
                keep_running(Work("background", "advertise its address", "cluster"), address), name="advertise address"
            )
            group.create_task(
                source_controller.naming.send_to_leader(manager.managers, network.credentials.material),
                name="forward initial source",
            )


async def ignore_shutdown_errors(life: Coroutine[Any, Any, None], ending: asyncio.Event) -> None:
    """Await the manager's background work, `life`. Ignore a StackdError raised while the node is ceasing to be a manager
    (`ending` is set), so that the daemon can continue in its next role, such as worker.
    """
    try:
        await life
    except* StackdError as errors:
        if not ending.is_set():
            raise
        log.info("ignoring an error during role shutdown: reason=%s", errors.exceptions[0])


class _StoreHolder:
    """A replaceable reference to the cluster state, against which the certificates of Raft peers are checked. The Raft
    transport is created before the state is loaded, so it starts out empty.
    """

    def __init__(self) -> None:
        self.store = Store()

    def view(self) -> View:
        return self.store.view


def _create_member(
    home: DataDir, keys: NodeKeys, network: ManagerNetwork | None, state: _StoreHolder, elsewhere: Sequence[str]
) -> ClusterMember:
    """Create the Raft member. `elsewhere` lists extra addresses (HOST[:PORT]) at which to look for peers.

    Raises the errors of opening the log, or StackdError("raft.address.unusable").
    """
    identity = home.identity
    directory = home.open_log(keys)
    initial = decode_membership(identity.membership) if identity.membership else None
    if network is None:
        return ClusterMember(directory.disk, keys.log, directory.identity, initial=initial)
    if identity.joined_at:
        elsewhere = (*elsewhere, identity.joined_at)
    check = PeerCheck(state.view, lambda: member.known_addresses, identity.cluster_id)
    peers = TlsPeers(
        Hello(node=identity.node_id, cluster=identity.cluster_id, feature_level=FEATURE_LEVEL),
        listen(network.listen.host, network.listen.port + 1),
        _peer_credentials(network.credentials, check),
        fallback_addresses=[address.consensus for address in map(ManagerAddress.parse, elsewhere)],
    )
    member: ClusterMember = ClusterMember(directory.disk, keys.log, directory.identity, peers=peers, initial=initial)
    return member


def _peer_credentials(credentials: Credentials, peers: PeerCheck) -> PeerCredentials:
    return PeerCredentials(
        client_context=lambda: mutual_context(credentials.material(), server=False),
        server_context=lambda: mutual_context(credentials.material(), server=True),
        node_id_of=peers.name_of,
    )
