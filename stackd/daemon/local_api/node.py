"""Handlers of the Node service, `stackd.v1.Node`, which acts on the local daemon.

Each command updates the data directory, tells the supervisor to start the resulting role, and responds once the node has that
role. Commands run one at a time. A manager's code is imported where it is used, so that workers don't load it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import AsyncIterator, Callable

import msgspec

from stackd.api.cluster import LEAVE, LeaveRequest
from stackd.api.node import (
    ATTACH,
    DETACH,
    INIT_CLUSTER,
    JOIN_CLUSTER,
    LEAVE_CLUSTER,
    LOCAL_NODE,
    RELEASE,
    TAKE_IN_PLACE,
    UNLOCK,
    AttachRequest,
    InitRequest,
    InPlaceRequest,
    InPlaceView,
    JoinClusterRequest,
    LeaveClusterRequest,
    LocalNodeView,
    ReleaseRequest,
    ReleaseView,
    UnlockRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.addresses import DEFAULT_PORT, ManagerAddress, ip_version
from stackd.api.transport.join_protocol import JoinRequest, JoinResponse, join
from stackd.api.views import AttachmentView, ProblemView, rfc3339
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.local_api.adoption import plan_adoption, release
from stackd.daemon.local_api.typed_addresses import look_up, with_join_address, with_typed_advertise
from stackd.daemon.roles import base
from stackd.daemon.roles.attached_containers import attach, detach
from stackd.daemon.roles.listen_addresses import (
    Addresses,
    check_free,
    is_local_address,
    listening_for,
    resolve_addresses,
    resolve_data_path,
    update_addresses,
)
from stackd.daemon.roles.manager_code import is_manager, load_manager_code
from stackd.daemon.roles.supervisor import Supervisor
from stackd.daemon.roles.worker import WorkerRole
from stackd.daemon.state.identity import AdvertisedHost, Identity
from stackd.engine.state.host_policy import DATA_FOLDERS, EVERYTHING
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.networks.encryption import REQUIREMENTS_HINT
from stackd.engine.state.values import Principal, PrincipalKind, Role
from stackd.manager.core.local_problems import clear_text_problem, local_problems
from stackd.net.constants import WIREGUARD_PORT
from stackd.net.overlay.encryption import encryption_obstacle
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose
from stackd.security.tokens import JoinToken

log = logging.getLogger(__name__)

READY_TIMEOUT_SECONDS = 20.0
"""Timeout for the node to become ready in its new role. The role change continues after the timeout."""

REMOVAL_TIMEOUT_SECONDS = 50.0
"""Timeout for a leaving manager to be removed from Raft. A leader has to transfer leadership first."""


_POLL_INTERVAL_SECONDS = 0.02
_PLACEHOLDER_ADDRESS = "0.0.0.1"
"""Stand-in for this node's IP address as a manager will see it, which is known only after joining. It allows validating the
listen and advertise options before joining.
"""


class NodeHandlers:
    """RPC handlers for commands that act on this daemon, such as creating, joining or leaving a cluster and unlocking a
    manager.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._data_dir = supervisor.data_dir
        self._command_lock = asyncio.Lock()
        self._progress = ""
        """Progress message of the running node command, such as `cluster join` or `cluster leave`."""

    @handles(LOCAL_NODE)
    async def info(self, request: Empty, caller: Caller) -> LocalNodeView:
        identity, role = self._data_dir.saved_identity, self._supervisor.current_role
        credentials = self._data_dir.credentials
        state = role.state if role is not None else str(self._data_dir.mode)
        belongs = identity is not None and state != base.IDLE
        return LocalNodeView(
            node_id=identity.node_id if identity and belongs else "",
            cluster=identity.cluster_id if identity and belongs else "",
            state=state,
            executor=identity.executor if identity else "",
            advertise=identity.advertise if identity else "",
            managers=identity.managers if identity else (),
            certificate_until=rfc3339(credentials.presented.not_after) if credentials else None,
            message=await self._waiting_for(role) if role is not None else "its role change to finish",
            doing=self._progress,
            problems=self._problems(),
        )

    def _problems(self) -> tuple[ProblemView, ...]:
        if (description := self._supervisor.description) is None:
            return ()
        problems = tuple(local_problems(description))
        if self._supervisor.warns_of_clear_text:
            return (*problems, clear_text_problem())
        return problems

    async def _waiting_for(self, role: base.Role) -> str:
        """Describe what keeps this node from working normally, for its status output, or return "". A missing Raft leader takes
        precedence, because it causes all other problems.
        """
        membership = self._supervisor.membership
        if membership is not None and membership.manager_client.is_removed:
            return "a cluster to join: the managers report that this node was removed"
        if is_manager(role) and not role.manager.managers.leader:
            from stackd.manager.cluster.role_manager import status_of

            with contextlib.suppress(StackdError):  # the Raft member is shutting down
                members = await role.member.members()
                missed = ", ".join(status_of(member).address for member in members if not member.is_connected)
                reached = sum(member.is_connected for member in members)
                which = f", but not {missed}" if missed else ""
                return f"a leader: it can reach {reached} of {len(members)} managers, including itself{which}"
        return role.message or self._supervisor.agent_message

    @handles(INIT_CLUSTER)
    async def init(self, request: InitRequest, caller: Caller) -> LocalNodeView:
        """Make this node the first manager of a joinable cluster. Raises Refused with daemon.in_cluster,
        daemon.advertise.unclear or api.listen.failed, or the error for an invalid root CA.
        """
        async with self._command_lock:
            state = self._supervisor.role.state
            if state == base.MANAGER and request.force_new:
                await self._force_new(request)
                return await self.info(Empty(), caller)
            if state not in (base.IDLE, base.ALONE):
                raise _in_cluster("run `stackd cluster join-token worker` to see how other nodes can join it")
            listen, advertise = self._requested_addresses(request.listen, request.advertise)
            addresses = resolve_addresses(listen, advertise)
            typed = await look_up(addresses.advertise) if advertise else AdvertisedHost()
            if not listen:
                addresses = listening_for(addresses, typed.ip)
            check_free(addresses.listen)
            data_path_address = resolve_data_path(request.data_path_address)
            _check_data_path_port(request.data_path_port, is_new=state == base.IDLE)
            if request.encrypt_traffic and (obstacle := await asyncio.to_thread(encryption_obstacle)):
                text = f"cannot encrypt the traffic of this node: {obstacle}"
                raise Refused("cluster.encryption.unsupported", text, hint=REQUIREMENTS_HINT)
            if request.root:
                await load_manager_code()
                from stackd.manager.auth.issuer import check_root

                check_root(request.root, request.key, self._supervisor.clock.now())
            if state == base.IDLE:
                self._supervisor.create_cluster(request.data_path_port)
                await self._switch_role(self._is_initialized)
                await self._restrict_host_access(caller)
            self._data_dir.save(
                msgspec.structs.replace(
                    self._data_dir.identity,
                    data_path_address=data_path_address,
                    advertise_carries_traffic=bool(advertise),
                    advertised_host=typed,
                )
            )
            await self._make_joinable(addresses, request, caller)
        return await self.info(Empty(), caller)

    @handles(JOIN_CLUSTER)
    async def join(self, request: JoinClusterRequest, caller: Caller) -> LocalNodeView:
        """Join a cluster. Raises Refused("daemon.in_cluster"), or the errors of `api.transport.join_protocol.join`."""
        async with self._command():
            if self._supervisor.role.state != base.IDLE:
                raise _in_cluster("run `stackd cluster leave` to leave that cluster first")
            identity, response, key = await self._be_admitted(request)
            self._data_dir.save_membership(
                self._supervisor.with_executor(identity),
                response.certificate,
                key,
                response.roots,
                self._supervisor.clock.now(),
            )
            self._progress = "joined, connecting to the leader"
            await self._switch_role(lambda: self._supervisor.welcomed.is_set() and self._has_its_role())
            if isinstance(role := self._supervisor.current_role, WorkerRole) and role.promotion_error:
                text = f"this node has joined, but cannot become a manager: {role.promotion_error}"
                raise Unavailable(
                    "daemon.join.not_promoted", text, hint="the node keeps retrying; run `stackd cluster leave` to cancel"
                )
        return await self.info(Empty(), caller)

    @handles(LEAVE_CLUSTER)
    async def leave(self, request: LeaveClusterRequest, caller: Caller) -> LocalNodeView:
        """Leave the cluster. Raises Refused("daemon.no_cluster"). Without `force`, also raises the cluster's refusal, or
        Unavailable if no manager is reachable.
        """
        async with self._command():
            role = self._supervisor.role
            if role.state == base.IDLE:
                raise base.NO_CLUSTER.with_traceback(None)
            if not request.force:
                self._progress = "asking the managers to remove this node"
                await self._request_leave(role)
            self._progress = "stopping its tasks"
            changes = self._supervisor.changes
            self._supervisor.leave_cluster()
            await self._supervisor.wait_past(changes)
        return await self.info(Empty(), caller)

    @handles(TAKE_IN_PLACE)
    async def take_in_place(self, request: InPlaceRequest, caller: Caller) -> InPlaceView:
        """Preview or allow the takeover of existing Compose containers (`apply --in-place`). Raises
        Refused("daemon.in_place").
        """
        return await plan_adoption(self._supervisor.executor, request)

    @handles(RELEASE)
    async def release(self, request: ReleaseRequest, caller: Caller) -> ReleaseView:
        """Hand the containers that stackd took over for a stack back to Docker Compose (`stackd release`). Raises
        Refused("daemon.in_place").
        """
        return await release(self._supervisor.executor, request)

    @handles(ATTACH)
    async def attach(self, request: AttachRequest, caller: Caller) -> AttachmentView:
        """Attach a container to a cluster network. Raises Refused or NotFound."""
        return await attach(self._supervisor, request, caller)

    @handles(DETACH)
    async def detach(self, request: AttachRequest, caller: Caller) -> Empty:
        return await detach(self._supervisor, request, caller)

    @handles(UNLOCK)
    async def unlock(self, request: UnlockRequest, caller: Caller) -> LocalNodeView:
        """Unlock an autolocked manager. Raises Refused("daemon.not_locked"), or the error for a wrong key."""
        async with self._command_lock:
            if self._supervisor.role.state != base.LOCKED:
                raise Refused("daemon.not_locked", "this node is not locked")
            self._data_dir.open_keys(request.key)
            self._supervisor.unlock_key = request.key
            await self._switch_role(lambda: True)
        return await self.info(Empty(), caller)

    def _requested_addresses(self, listen: str, advertise: str) -> tuple[str, str]:
        """Return the command's listen and advertise addresses, defaulting to the daemon's options."""
        return listen or self._supervisor.options.listen, advertise or self._supervisor.options.advertise

    @contextlib.asynccontextmanager
    async def _command(self) -> AsyncIterator[None]:
        """Hold the lock that serializes node commands such as init, join and leave, and clear the progress message
        afterwards.
        """
        async with self._command_lock:
            try:
                yield
            finally:
                self._progress = ""

    # Joining

    async def _be_admitted(self, request: JoinClusterRequest) -> tuple[Identity, JoinResponse, NodeKey]:
        """Have the leader admit this node. Return its new identity with the addresses that work, the response and its key."""
        listen, advertise = self._requested_addresses(request.listen, request.advertise)
        planned = resolve_addresses(listen, advertise, seen_as=_PLACEHOLDER_ADDRESS)
        data_path_address = resolve_data_path(request.data_path_address)
        typed = AdvertisedHost()
        if advertise and not data_path_address:
            typed = await look_up(planned.advertise, ip_version(ManagerAddress.parse(request.manager).host) or 4)
        key = self._data_dir.joining_key()
        reached, response = await self._request_join(request, key, planned.listen, typed.ip)
        addresses = resolve_addresses(listen, advertise, seen_as=response.peer)
        if not listen:
            addresses = listening_for(addresses, typed.ip)
        identity = _identity_in(response, addresses, data_path_address)
        self._progress = "joined, checking the addresses"
        if typed.host:
            identity = await with_typed_advertise(identity, typed, response)
        return await with_join_address(identity, reached, response), response, key

    async def _request_join(
        self, request: JoinClusterRequest, key: NodeKey, listen: ManagerAddress, traffic_address: str
    ) -> tuple[ManagerAddress, JoinResponse]:
        """Send a request to join the cluster to the manager that the user named, and return its address and the response. The
        user may give the manager's main port or its port for joining nodes, which is two higher.
        """
        token = JoinToken.parse(request.token)
        join_request = JoinRequest(
            secret=token.secret,
            request=key.request(),
            hostname=socket.gethostname(),
            address=traffic_address,
            availability=request.availability,
            listen_error=_listen_error(listen),
            knows_data_path_port=True,
            encryption_error=await asyncio.to_thread(encryption_obstacle),
        )
        last: StackdError | None = None
        for address in _join_addresses(request.manager):
            self._progress = f"contacting {address}"
            try:
                return ManagerAddress.of_joiners(address), await join(address, token, join_request)
            except StackdError as error:
                if error.code not in ("api.manager.unreachable", "api.message.malformed"):
                    raise
                last = last or error
        assert last is not None
        raise last

    # Creating a cluster

    async def _restrict_host_access(self, caller: Caller) -> None:
        """Set a new cluster's default policy for what stacks may use on a host: only admins may use any path or privilege, and
        others are limited to a few data directories.
        """
        from stackd.engine.admit.inputs import UpdateCluster
        from stackd.manager.core.reply import accepted

        role = self._supervisor.role
        assert is_manager(role)
        command = UpdateCluster(principal=caller.principal, allow=DATA_FOLDERS, disallow=EVERYTHING)
        accepted(await role.manager.writer.submit(command))

    def _is_initialized(self) -> bool:
        """Return True once this node is a single-node cluster in which all features of this stackd release have been
        enabled.
        """
        role = self._supervisor.role
        cluster = role.manager.writer.view.cluster if is_manager(role) and role.state == base.ALONE else None
        return cluster is not None and cluster.feature_level == FEATURE_LEVEL

    async def _make_joinable(self, addresses: Addresses, request: InitRequest, caller: Caller) -> None:
        """Make a single-node cluster joinable: create the CA, record the address, issue a certificate and start the
        listeners.
        """
        from stackd.engine.admit.inputs import CreateAuthority, UpdateCluster
        from stackd.manager.core.reply import accepted

        role = self._supervisor.role
        assert is_manager(role)
        identity, manager, now = self._data_dir.identity, role.manager, self._supervisor.clock.now()
        if request.encrypt_traffic is not None:
            setting = UpdateCluster(principal=caller.principal, encrypts_traffic=request.encrypt_traffic)
            accepted(await manager.writer.submit(setting))
        authority = self._authority(self._data_dir.open_keys(self._supervisor.unlock_key), request)
        accepted(await manager.writer.submit(CreateAuthority(authority=authority, principal=caller.principal)))
        if identity.data_path_port:
            accepted(
                await manager.writer.submit(UpdateCluster(principal=caller.principal, data_path_port=identity.data_path_port))
            )
        await role.member.add(identity.node_id, addresses.advertise.consensus)
        key = NodeKey.create()
        certificate = manager.issuer.issue_node(key.request(), identity.node_id, Role.MANAGER)
        named = msgspec.structs.replace(
            identity, listen=str(addresses.listen), advertise=str(addresses.advertise), managers=(str(addresses.advertise),)
        )
        self._data_dir.save_membership(named, certificate, key, manager.issuer.roots, now)
        await self._switch_role(self._is_leader)

    async def _force_new(self, request: InitRequest) -> None:
        """Restart this manager as the only one of its cluster, keeping its Raft log and its tasks. Raises StackdError."""
        from stackd.raft.membership import Membership, decode_membership
        from stackd.raft.restore import recover

        data_dir, failures = self._data_dir, []
        identity, keys = data_dir.identity, data_dir.open_keys(self._supervisor.unlock_key)
        former = Addresses(ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise))
        addresses = update_addresses(former, request.listen, request.advertise)
        if addresses.listen.port != former.listen.port or not is_local_address(addresses.listen.host):
            check_free(addresses.listen)
        first = decode_membership(identity.membership) if identity.membership else Membership.sole(identity.node_id)

        def make_sole_manager() -> None:
            try:
                recover(data_dir.log, keys.log, first, addresses.advertise.consensus)
                listen, advertise = str(addresses.listen), str(addresses.advertise)
                data_dir.save(
                    msgspec.structs.replace(data_dir.identity, listen=listen, advertise=advertise, managers=(advertise,))
                )
            except StackdError as error:
                failures.append(error)

        self._supervisor.run_between_roles(make_sole_manager)
        await self._switch_role(lambda: bool(failures) or self._is_leader())
        if failures:
            raise failures[0]

    def _authority(self, keys: NodeKeys, request: InitRequest) -> CertificateAuthority:
        from stackd.manager.auth.issuer import new_authority

        return new_authority(
            keys.cluster.sealer(Purpose.AUTHORITY),
            self._data_dir.identity.cluster_id,
            self._supervisor.clock.now(),
            root=request.root,
            key=request.key,
        )

    def _is_leader(self) -> bool:
        role = self._supervisor.current_role
        return is_manager(role) and role.state == base.MANAGER and role.manager.role.dispatcher is not None

    # Leaving

    async def _request_leave(self, role: base.Role) -> None:
        """Ask the cluster to remove this node. Raises the cluster's refusal, or Unavailable."""
        membership = self._supervisor.membership
        if membership is None:
            raise Refused(
                "node.demote.last",
                "this is the only node in the cluster",
                hint="run `stackd down` to shut the cluster down, or use --force to discard it and all its state",
            )
        changes = self._supervisor.changes
        if is_manager(role) and role.manager.managers.is_leader:
            me = Caller(principal=Principal(kind=PrincipalKind.NODE, name=self._data_dir.identity.node_id))
            await role.manager.cluster.leave(LeaveRequest(), me)
        else:
            try:
                await membership.manager_client.call(LEAVE, LeaveRequest())
            except StackdError as error:
                error.hint = error.hint or "run `stackd cluster leave --force` to leave without contacting the managers"
                raise
        if is_manager(role):
            await self._wait_until_removed(changes)

    async def _wait_until_removed(self, changes: int) -> None:
        try:
            async with asyncio.timeout(REMOVAL_TIMEOUT_SECONDS):
                await self._supervisor.wait_past(changes)
        except TimeoutError:
            hint = "try again, or use --force to leave without waiting"
            raise Unavailable("daemon.leave.slow", "the other managers have not removed this manager yet", hint=hint) from None

    # Waiting

    async def _switch_role(self, settled: Callable[[], bool]) -> None:
        """Make the daemon switch to the role (such as manager or worker) that its files on disk now specify, and wait until
        that role has started. Then wait, up to a timeout, until `settled()` is true. Raises the error if the role can't start.
        """
        changes = self._supervisor.changes
        self._supervisor.switch_role()
        await self._supervisor.wait_past(changes)
        try:
            async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                while not settled():
                    self._supervisor.check()
                    await asyncio.sleep(_POLL_INTERVAL_SECONDS)
        except TimeoutError:
            log.warning("timed out waiting for the node to become ready: seconds=%s", READY_TIMEOUT_SECONDS)

    def _has_its_role(self) -> bool:
        """Return True once a node that has just joined is running as the worker or manager that its certificate names and, if
        it is a manager, knows the Raft leader.
        """
        role, credentials = self._supervisor.current_role, self._data_dir.credentials
        if credentials is None or credentials.presented.node.role is Role.WORKER:
            return role is not None
        return is_manager(role) and role.manager.managers.leader_address != ""


def _check_data_path_port(port: int, *, is_new: bool) -> None:
    """Raise Refused unless `port` is 0, or a port that a new cluster can use for VXLAN."""
    if port and (not 1024 <= port <= 49151 or port == WIREGUARD_PORT):
        text = f"Datapath port must be in range 1024-49151 and differ from WireGuard's {WIREGUARD_PORT}, not {port}"
        raise Refused("cluster.setting", text)
    if port and not is_new:
        hint = "set the data path port on a node that was started with `stackd daemon` and is in no cluster"
        raise Refused("cluster.setting", "cannot set the data path port of a node that already runs tasks", hint=hint)


def _listen_error(listen: ManagerAddress) -> str:
    try:
        check_free(listen)
    except Refused as error:
        return error.message
    return ""


def _join_addresses(text: str) -> tuple[str, ...]:
    address = ManagerAddress.parse(text)
    if address.port == DEFAULT_PORT:
        return (address.joiners,)
    return (str(address), address.joiners)


def _identity_in(response: JoinResponse, addresses: Addresses, data_path_address: str) -> Identity:
    return Identity(
        node_id=NodeId(response.node_id),
        cluster_id=response.cluster,
        executor="",
        listen=str(addresses.listen),
        advertise=str(addresses.advertise),
        managers=response.managers,
        data_path_address=data_path_address,
        data_path_port=response.data_path_port,
    )


def _in_cluster(hint: str) -> Refused:
    return Refused("daemon.in_cluster", "this node is already in a cluster", hint=hint)
