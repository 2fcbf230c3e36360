"""Handlers of the Node service, `stackd.v1.Node`, which acts on the local daemon.

Each command updates the data directory, tells the supervisor to start the resulting role, and responds once the node has that
role. Commands run one at a time.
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
from stackd.api.rpc.router import answers
from stackd.api.transport.addresses import DEFAULT_PORT, ManagerAddress
from stackd.api.transport.join_protocol import JoinAnswer, JoinRequest, join
from stackd.api.views import AttachmentView, rfc3339
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.local_api.adoption import release, take_in_place
from stackd.daemon.local_api.attached_containers import attach, detach
from stackd.daemon.roles import base as roles
from stackd.daemon.roles.listen_addresses import Addresses, check_free, chosen
from stackd.daemon.roles.manager import ManagerRole
from stackd.daemon.roles.supervisor import Supervisor
from stackd.daemon.state.identity import Identity
from stackd.engine.admit.inputs import CreateAuthority, UpdateCluster
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.policy import DATA_FOLDERS, EVERYTHING
from stackd.engine.state.values import Principal, PrincipalKind, Role
from stackd.manager.auth.issuer import check_root, new_authority
from stackd.manager.cluster.role_manager import status_of
from stackd.manager.core.reply import accepted
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose
from stackd.security.tokens import JoinToken

log = logging.getLogger(__name__)

SETTLE_SECONDS = 20.0
"""Timeout for the node to become ready in its new role. The role change continues after the timeout."""

DISMISSAL_SECONDS = 50.0
"""Timeout for a leaving manager to be removed from Raft. A leader has to transfer leadership first."""


_LOOK_SECONDS = 0.02
_ANYWHERE = "0.0.0.1"
"""Placeholder for the address that a manager will see for this node. It allows validating the other addresses before
joining.
"""


class LocalNode:
    """Handlers of the Node service (`api.node`)."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._home = supervisor.home
        self._turn = asyncio.Lock()
        self._doing = ""
        """Progress of the running command."""

    @answers(LOCAL_NODE)
    async def info(self, request: Empty, caller: Caller) -> LocalNodeView:
        identity, role = self._home.known, self._supervisor.present
        credentials = self._home.credentials
        state = role.state if role is not None else str(self._home.mode)
        belongs = identity is not None and state != roles.IDLE
        return LocalNodeView(
            node_id=identity.node_id if identity and belongs else "",
            cluster=identity.cluster_id if identity and belongs else "",
            state=state,
            executor=identity.executor if identity else "",
            advertise=identity.advertise if identity else "",
            managers=identity.managers if identity else (),
            certificate_until=rfc3339(credentials.presented.not_after) if credentials else None,
            message=await self._lacks(role) if role is not None else "its role change to finish",
            doing=self._doing,
        )

    async def _lacks(self, role: roles.Role) -> str:
        """Describe what the node is waiting for. A missing leader takes precedence, because it causes all other problems."""
        membership = self._supervisor.membership
        if membership is not None and membership.reach.is_outcast:
            return "a cluster to join: the managers report that this node was removed"
        if isinstance(role, ManagerRole) and not role.manager.managers.leader:
            with contextlib.suppress(StackdError):  # the Raft member is shutting down
                members = await role.member.members()
                missed = ", ".join(status_of(member).address for member in members if not member.is_connected)
                reached = sum(member.is_connected for member in members)
                which = f", but not {missed}" if missed else ""
                return f"a leader: it can reach {reached} of {len(members)} managers, including itself{which}"
        return role.message or self._supervisor.trouble

    @answers(INIT_CLUSTER)
    async def init(self, request: InitRequest, caller: Caller) -> LocalNodeView:
        """Make this node the first manager of a joinable cluster. Raises Refused with daemon.in_cluster,
        daemon.advertise.unclear or api.listen.failed, or the error for an invalid root CA.
        """
        async with self._turn:
            state = self._supervisor.role.state
            if state not in (roles.IDLE, roles.ALONE):
                raise _in_cluster("run `stackd cluster join-token worker` to see how other nodes can join it")
            addresses = chosen(*self._asked(request.listen, request.advertise))
            check_free(addresses.listen)
            if request.root:
                check_root(request.root, request.key, self._supervisor.clock.now())
            if state == roles.IDLE:
                self._supervisor.found()
                await self._take_up(self._is_founded)
                await self._bind_deployers(caller)
            await self._open_up(addresses, request, caller)
        return await self.info(Empty(), caller)

    @answers(JOIN_CLUSTER)
    async def join(self, request: JoinClusterRequest, caller: Caller) -> LocalNodeView:
        """Join a cluster. Raises Refused("daemon.in_cluster"), or the errors of `api.transport.join_protocol.join`."""
        async with self._command():
            if self._supervisor.role.state != roles.IDLE:
                raise _in_cluster("run `stackd cluster leave` to leave that cluster first")
            asked = self._asked(request.listen, request.advertise)
            chosen(*asked, seen_as=_ANYWHERE)
            key = self._home.joining_key()
            answer = await self._ask_to_join(request, key)
            addresses = chosen(*asked, seen_as=answer.peer)
            self._home.enter(
                self._supervisor.named(_identity_in(answer, addresses)),
                answer.certificate,
                key,
                answer.roots,
                self._supervisor.clock.now(),
            )
            self._doing = "joined, connecting to the leader"
            await self._take_up(lambda: self._supervisor.welcomed.is_set() and self._has_its_role())
        return await self.info(Empty(), caller)

    @answers(LEAVE_CLUSTER)
    async def leave(self, request: LeaveClusterRequest, caller: Caller) -> LocalNodeView:
        """Leave the cluster. Raises Refused("daemon.no_cluster"). Without `force`, also raises the cluster's refusal, or
        Unavailable if no manager is reachable.
        """
        async with self._command():
            role = self._supervisor.role
            if role.state == roles.IDLE:
                raise roles.NO_CLUSTER
            if not request.force:
                self._doing = "asking the managers to remove this node"
                await self._ask_to_leave(role)
            self._doing = "stopping its tasks"
            changes = self._supervisor.changes
            self._supervisor.vacate()
            await self._supervisor.wait_past(changes)
        return await self.info(Empty(), caller)

    @answers(TAKE_IN_PLACE)
    async def take_in_place(self, request: InPlaceRequest, caller: Caller) -> InPlaceView:
        """Preview or offer the adoption of existing containers. Raises Refused("daemon.in_place")."""
        return await take_in_place(self._supervisor.executor, request)

    @answers(RELEASE)
    async def release(self, request: ReleaseRequest, caller: Caller) -> ReleaseView:
        """Release a stack's adopted containers. Raises Refused("daemon.in_place")."""
        return await release(self._supervisor.executor, request)

    @answers(ATTACH)
    async def attach(self, request: AttachRequest, caller: Caller) -> AttachmentView:
        """Attach a container to a cluster network. Raises Refused or NotFound."""
        return await attach(self._supervisor, request, caller)

    @answers(DETACH)
    async def detach(self, request: AttachRequest, caller: Caller) -> Empty:
        return await detach(self._supervisor, request, caller)

    @answers(UNLOCK)
    async def unlock(self, request: UnlockRequest, caller: Caller) -> LocalNodeView:
        """Unlock an autolocked manager. Raises Refused("daemon.not_locked"), or the error for a wrong key."""
        async with self._turn:
            if self._supervisor.role.state != roles.LOCKED:
                raise Refused("daemon.not_locked", "this node is not locked")
            self._home.open_keys(request.key)
            self._supervisor.unlock_key = request.key
            await self._take_up(lambda: True)
        return await self.info(Empty(), caller)

    def _asked(self, listen: str, advertise: str) -> tuple[str, str]:
        """Return the command's listen and advertise addresses, defaulting to the daemon's options."""
        return listen or self._supervisor.options.listen, advertise or self._supervisor.options.advertise

    @contextlib.asynccontextmanager
    async def _command(self) -> AsyncIterator[None]:
        """Hold the command lock, and clear the progress text afterwards."""
        async with self._turn:
            try:
                yield
            finally:
                self._doing = ""

    # Joining

    async def _ask_to_join(self, request: JoinClusterRequest, key: NodeKey) -> JoinAnswer:
        """Send the join request and return the response. The user may give either the manager's join port or its base port."""
        token = JoinToken.parse(request.token)
        question = JoinRequest(
            secret=token.secret, request=key.request(), hostname=socket.gethostname(), availability=request.availability
        )
        last: StackdError | None = None
        for address in _places(request.manager):
            self._doing = f"contacting {address}"
            try:
                return await join(address, token, question)
            except StackdError as error:
                if error.code not in ("api.manager.unreachable", "api.message.malformed"):
                    raise
                last = last or error
        assert last is not None
        raise last

    # Creating a cluster

    async def _bind_deployers(self, caller: Caller) -> None:
        """Apply the default host policy of a new cluster, in which only admins have unrestricted host access."""
        role = self._supervisor.role
        assert isinstance(role, ManagerRole)
        command = UpdateCluster(principal=caller.principal, allow=DATA_FOLDERS, disallow=EVERYTHING)
        accepted(await role.manager.writer.submit(command))

    def _is_founded(self) -> bool:
        """Return True once this node is a single-node cluster whose state is at the current feature level."""
        role = self._supervisor.role
        cluster = role.manager.writer.view.cluster if isinstance(role, ManagerRole) and role.state == roles.ALONE else None
        return cluster is not None and cluster.feature_level == FEATURE_LEVEL

    async def _open_up(self, addresses: Addresses, request: InitRequest, caller: Caller) -> None:
        """Make a single-node cluster joinable: create the CA, record the address, issue a certificate and start the
        listeners.
        """
        role = self._supervisor.role
        assert isinstance(role, ManagerRole)
        identity, manager, now = self._home.identity, role.manager, self._supervisor.clock.now()
        authority = self._authority(self._home.open_keys(self._supervisor.unlock_key), request)
        accepted(await manager.writer.submit(CreateAuthority(authority=authority, principal=caller.principal)))
        await role.member.add(identity.node_id, addresses.advertise.consensus)
        key = NodeKey.create()
        certificate = manager.issuer.issue_node(key.request(), identity.node_id, Role.MANAGER)
        named = msgspec.structs.replace(
            identity, listen=str(addresses.listen), advertise=str(addresses.advertise), managers=(str(addresses.advertise),)
        )
        self._home.enter(named, certificate, key, manager.issuer.roots, now)
        await self._take_up(self._leads)

    def _authority(self, keys: NodeKeys, request: InitRequest) -> CertificateAuthority:
        return new_authority(
            keys.cluster.sealer(Purpose.AUTHORITY),
            self._home.identity.cluster_id,
            self._supervisor.clock.now(),
            root=request.root,
            key=request.key,
        )

    def _leads(self) -> bool:
        role = self._supervisor.present
        return isinstance(role, ManagerRole) and role.state == roles.MANAGER and role.manager.role.dispatcher is not None

    # Leaving

    async def _ask_to_leave(self, role: roles.Role) -> None:
        """Ask the cluster to remove this node. Raises the cluster's refusal, or Unavailable."""
        membership = self._supervisor.membership
        if membership is None:
            raise Refused(
                "node.demote.last",
                "this is the only node in the cluster",
                hint="run `stackd down` to shut the cluster down, or use --force to discard it and all its state",
            )
        changes = self._supervisor.changes
        if isinstance(role, ManagerRole) and role.manager.managers.leads:
            me = Caller(principal=Principal(kind=PrincipalKind.NODE, name=self._home.identity.node_id))
            await role.manager.cluster.leave(LeaveRequest(), me)
        else:
            try:
                await membership.reach.ask(LEAVE, LeaveRequest())
            except StackdError as error:
                error.hint = error.hint or "run `stackd cluster leave --force` to leave without contacting the managers"
                raise
        if isinstance(role, ManagerRole):
            await self._until_dismissed(changes)

    async def _until_dismissed(self, changes: int) -> None:
        try:
            async with asyncio.timeout(DISMISSAL_SECONDS):
                await self._supervisor.wait_past(changes)
        except TimeoutError:
            hint = "try again, or use --force to leave without waiting"
            raise Unavailable("daemon.leave.slow", "the other managers have not removed this manager yet", hint=hint) from None

    # Waiting

    async def _take_up(self, settled: Callable[[], bool]) -> None:
        """Tell the supervisor to start the next role, and wait for it. Then wait up to a timeout for `settled`. Raises the
        error if the role can't start.
        """
        changes = self._supervisor.changes
        self._supervisor.turn()
        await self._supervisor.wait_past(changes)
        try:
            async with asyncio.timeout(SETTLE_SECONDS):
                while not settled():
                    self._supervisor.check()
                    await asyncio.sleep(_LOOK_SECONDS)
        except TimeoutError:
            log.warning("timed out waiting for the node to become ready: seconds=%s", SETTLE_SECONDS)

    def _has_its_role(self) -> bool:
        """Return True once a joined node has the role in its certificate and, if it is a manager, knows the leader."""
        role, credentials = self._supervisor.present, self._home.credentials
        if credentials is None or credentials.presented.node.role is Role.WORKER:
            return role is not None
        return isinstance(role, ManagerRole) and role.manager.managers.leader_address != ""


def _places(text: str) -> tuple[str, ...]:
    address = ManagerAddress.parse(text)
    if address.port == DEFAULT_PORT:
        return (address.joiners,)
    return (str(address), address.joiners)


def _identity_in(answer: JoinAnswer, addresses: Addresses) -> Identity:
    return Identity(
        node_id=NodeId(answer.node_id),
        cluster_id=answer.cluster,
        executor="",
        listen=str(addresses.listen),
        advertise=str(addresses.advertise),
        managers=answer.managers,
    )


def _in_cluster(hint: str) -> Refused:
    return Refused("daemon.in_cluster", "this node is already in a cluster", hint=hint)
