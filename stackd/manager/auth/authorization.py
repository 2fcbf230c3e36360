"""Authorization of every RPC against this manager's copy of the replicated state.

A certificate identifies the caller and can only narrow its permissions. A node must be a cluster member, and both its stored
role and its certificate's role must match the method. A user must have a user record, and both the record's role and the
certificate's role must be sufficient. When a manager forwards a call, the original caller is checked. Removing a user or
lowering a user's role ends all of that user's open streams immediately, and so do the expiry of the certificate and the
replacement of its root.

A user who is limited to some stacks may call only the methods that declare a scope (`api.rpc.scope`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, assert_never

import msgspec

from stackd.api.cluster import EPOCH
from stackd.api.control.sign_ins import CREATE_SIGN_IN
from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.rpc.scope import Targets
from stackd.api.transport.mtls import USER_STREAMS_LIMIT, Peer
from stackd.base.errors import Refused, Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.state.limited_access import LimitedAccess, limit_of
from stackd.engine.state.model import CertificateAuthority, Node, User
from stackd.engine.state.store import Changes
from stackd.engine.state.values import Principal, PrincipalKind, Role, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.manager.auth.revocation import certificate_generation, generation_of
from stackd.manager.auth.scope_check import check_services_exist, check_targets, outside_limit
from stackd.manager.auth.scope_filter import filter_response
from stackd.security.identity import NodeIdentity, UserIdentity

log = logging.getLogger(__name__)

MAX_STREAMS_PER_USER = 64
"""Maximum number of open streams per user. Each `--follow` and each waiting command holds one."""

OLD_ROOT_GRACE = MINUTE
"""Time after a root rotation for which a certificate of the old root can still make unary calls on an open connection. A small
cluster may finish the rotation before `stackd cluster ca rotate` has replaced its own context.
"""


class Authorizer:
    """Authorizes the RPCs of remote users and nodes. Call `notice` with each applied Raft log entry, so that open streams end
    when their caller loses access. Without a clock (`now`), the time is that of the last log entry.
    """

    def __init__(self, view: Callable[[], View], now: Callable[[], Instant] | None = None) -> None:
        self._view = view
        self._now = now or (lambda: view().now)
        self._streams: list[Principal] = []
        """The caller of each open RPC stream."""
        self._guarded: dict[asyncio.Timeout, tuple[Caller, AnyMethod]] = {}
        self._is_rotating = False
        self._old_root_until = 0

    def identify(self, peer: Peer, claimed: Caller | None = None) -> Caller:
        """Identify the caller from its certificate. `claimed` is the original caller of a call that a manager forwards.

        Raises Refused("api.access.denied"), or Unavailable("manager.no_leader") while this manager has no state yet.
        """
        identity = peer.presented.identity
        self._check_cluster(identity.cluster)
        if claimed is not None:
            self._check_manager(peer)
            role, address = self._effective_role(claimed.principal, claimed.role), claimed.address or peer.address
            limit = self._current_limit(claimed.principal, was_limited=claimed.limit is not None)
            return msgspec.structs.replace(
                claimed,
                role=role,
                address=address,
                carried=True,
                limit=limit,
                expires_at=0,
                root="",
                forwarded_expiry=claimed.expires_at,
            )
        match identity:
            case NodeIdentity():
                node = Principal(kind=PrincipalKind.NODE, name=identity.node_id)
                return Caller(principal=node, node_role=identity.role, address=peer.address)
            case UserIdentity():
                user = Principal(kind=PrincipalKind.CERTIFICATE, name=identity.name)
                role = self._effective_role(user, identity.role)
                generation = certificate_generation(peer.presented, self._view().users.get(identity.name))
                return Caller(
                    principal=user,
                    role=role,
                    address=peer.address,
                    generation=generation,
                    limit=self._current_limit(user, was_limited=identity.is_limited),
                    expires_at=peer.presented.not_after,
                    root=peer.presented.issuer_key,
                )
            case other:
                assert_never(other)

    def check(self, caller: Caller, method: AnyMethod) -> None:
        """Raise Refused("api.access.denied") if the caller may not call the method, or Unavailable once the caller's
        certificate has expired.
        """
        with _log_refusals(caller, method):
            self._check(caller, method)
        if caller.expires_at and caller.expires_at <= self._now():  # a connection outlives the certificate that opened it
            raise _expired(caller)

    def check_request(self, caller: Caller, method: AnyMethod, request: Any) -> None:
        """Raise Refused("api.access.denied") or NotFound if a user who is restricted to some stacks names an object outside
        those stacks.
        """
        if caller.limit is None or method.scope is None:
            return
        access, targets = LimitedAccess(self._view(), caller.limit), method.scope.targets(request)
        with _log_refusals(caller, method):
            check_targets(access, caller.principal.name, targets)
        check_services_exist(access, targets)

    def filter_response(self, caller: Caller, method: AnyMethod, request: Any, response: Any) -> Any:
        """Return the part of an RPC response that the caller may see, or None if there is none.

        The services that a streaming request names are checked again, because another stack may take over a service name while
        the stream is open.
        """
        if caller.limit is None or method.scope is None:
            return response
        access = LimitedAccess(self._view(), caller.limit)
        if method.stream:
            check_targets(access, caller.principal.name, Targets(services=method.scope.targets(request).services))
        return filter_response(access, response) if method.scope.filtered else response

    def authorize_agent(self, peer: Peer) -> NodeId:
        """Return the ID of the node whose agent is opening a stream. Raises Refused("api.access.denied")."""
        node = self._node_of(peer)
        if node is None:
            log.warning("agent refused: who=%s from=%s", peer.presented.name, peer.address)
            raise _denied(f"{peer.presented.name} is not a node of this cluster")
        return node.id

    @asynccontextmanager
    async def scope(self, caller: Caller, method: AnyMethod) -> AsyncIterator[None]:
        """Authorize a streaming RPC for as long as it is open, and count it against the limits on open streams.

        Raises Refused("api.access.denied") when the caller's permission is revoked, and Refused("api.streams.too_many") on
        entry if a stream limit is reached.
        """
        with _log_refusals(caller, method):
            self._check_streams(caller.principal)
        self._streams.append(caller.principal)
        try:
            async with self.guard(caller, method):
                yield
        finally:
            self._streams.remove(caller.principal)

    @asynccontextmanager
    async def guard(self, caller: Caller, method: AnyMethod) -> AsyncIterator[None]:
        """Run the `async with` block for as long as the caller keeps its user role and may call the RPC method. Unlike `scope`,
        this does not count against the limits on open streams.

        Raises Refused("api.access.denied"), or Unavailable("api.certificate.expired"), on entry or by interrupting the block.
        """
        self.check(caller, method)
        caller = msgspec.structs.replace(caller, role=self._effective_role(caller.principal, caller.role))
        try:
            async with asyncio.timeout((caller.expires_at - self._now()) / SECOND if caller.expires_at else None) as limit:
                self._guarded[limit] = (caller, method)
                try:
                    yield
                finally:
                    del self._guarded[limit]
        except TimeoutError:
            if not limit.expired():
                raise
            if self._has_kept_access(caller, method):
                raise _expired(caller) from None
            raise _denied(
                f"the request was ended, because the access of {caller.principal.name} was revoked or reduced"
            ) from None

    def notice(self, changes: Changes) -> None:
        """End the open streams whose caller lost permission in an applied Raft log entry."""
        touched = any(isinstance(row, Node | User | CertificateAuthority) for row in changes.puts)
        if not touched and not any(table in ("nodes", "users", "sign_ins") for table, _ in changes.deletes):
            return
        authority, was_rotating = self._view().authority, self._is_rotating
        self._is_rotating = authority is not None and authority.rotation is not None
        if was_rotating and not self._is_rotating:
            self._old_root_until = self._now() + OLD_ROOT_GRACE
        for limit, (caller, method) in tuple(self._guarded.items()):
            if not limit.expired() and not self._has_kept_access(caller, method):
                log.warning("permission revoked, closing stream: who=%s method=%s", caller.principal, method.name)
                limit.reschedule(asyncio.get_running_loop().time())

    def _has_kept_access(self, caller: Caller, method: AnyMethod) -> bool:
        """Return True if the caller of an open RPC stream may still call the method and has the same role as when the stream
        opened. The role matters because the handler used it to decide which data to send.
        """
        try:
            self._check(caller, method)
        except Refused:
            return False
        return self._effective_role(caller.principal, caller.role) is caller.role

    def _effective_role(self, principal: Principal, role: UserRole) -> UserRole:
        """Return the less privileged of two roles: the `role` in a user's certificate, and the role stored for that user in the
        cluster.
        """
        user = self._view().users.get(principal.name) if principal.kind is PrincipalKind.CERTIFICATE else None
        return role.within(user.role) if user is not None else role

    def _current_limit(self, principal: Principal, *, was_limited: bool) -> StackLimit | None:
        """Return the stacks that a user's access is currently restricted to. A credential that was issued to a restricted user
        never grants access to all stacks, even if the user's record has lost the restriction, for example in a snapshot written
        by an older stackd.
        """
        return limit_of(self._view(), principal) or (StackLimit(stacks=()) if was_limited else None)

    def _check(self, caller: Caller, method: AnyMethod) -> None:
        """Raise Refused unless both the caller's certificate and its user or node record in the cluster state allow this RPC
        method.
        """
        principal = caller.principal
        match principal.kind:
            case PrincipalKind.LOCAL_USER:
                return
            case PrincipalKind.CERTIFICATE:
                if (user := self._view().users.get(principal.name)) is None:
                    raise _denied(f"user {principal.name} does not exist", "run `stackd user add` to add the user")
                if caller.generation not in (0, generation_of(user)):
                    message = f"this certificate or session was revoked when user {principal.name} was removed"
                    raise _denied(message, "ask a cluster admin for a new certificate or session")
                if caller.sign_in and caller.sign_in not in self._view().sign_ins:
                    raise _denied(f"this sign-in of {principal.name} was revoked", "run `stackd ui login`")
                self._check_root(caller, method)
                if method.nodes is not None:
                    raise _denied(f"only nodes may call {method.name}, and {principal.name} is not a node")
                _check_role(user, self._effective_role(principal, caller.role), method)
                if caller.limit != user.limit:
                    message = (
                        f"the list of stacks that {principal.name} may access has changed since this credential was checked"
                    )
                    raise _denied(message, "try again, or ask a cluster admin for a new token")
                if user.limit is not None and method.scope is None:
                    raise outside_limit(principal.name, user.limit, "do this, because it is not specific to a stack")
            case PrincipalKind.NODE:
                if method is EPOCH and caller.node_role is Role.MANAGER:
                    return  # a former manager must learn of a recovery even after `node rm`
                node = self._view().nodes.get(principal.name)
                if node is None:
                    raise _denied(f"node {principal.name} is not a node of this cluster")
                is_manager = node.role is Role.MANAGER and caller.node_role is not Role.WORKER
                if method.nodes is None or (method.nodes is Role.MANAGER and not is_manager):
                    raise _denied(f"node {principal.name} may not call {method.name}")
            case PrincipalKind.SOURCE | PrincipalKind.SYSTEM:
                raise _denied(f"{principal} is an internal identity and cannot call the API")
            case other:
                assert_never(other)

    def _check_root(self, caller: Caller, method: AnyMethod) -> None:
        """Raise Refused if a rotation has replaced the root of a user's certificate. TLS checks that only when it connects."""
        authority = self._view().authority
        if authority is None or authority.rotation is not None or caller.root in ("", authority.issuer):
            return
        if method.stream or method is CREATE_SIGN_IN or self._now() >= self._old_root_until:
            message = f"the certificate of {caller.principal.name} was revoked when the root certificate was rotated"
            raise _denied(message, "ask a cluster admin for a new certificate")

    def _check_streams(self, principal: Principal) -> None:
        """Raise Refused if a user has too many streams, so that a script cannot use up the capacity that nodes need."""
        users = [one for one in self._streams if one.kind is not PrincipalKind.NODE]
        if principal.kind is PrincipalKind.CERTIFICATE and users.count(principal) >= MAX_STREAMS_PER_USER:
            raise _too_many_streams(f"{principal.name} has reached the limit of {MAX_STREAMS_PER_USER} open streams per user")
        if principal.kind is not PrincipalKind.NODE and len(users) >= USER_STREAMS_LIMIT:
            raise _too_many_streams(f"this manager has reached its limit of {USER_STREAMS_LIMIT} open user streams")

    def _check_manager(self, peer: Peer) -> None:
        node = self._node_of(peer)
        if node is None or node.role is not Role.MANAGER or not peer.is_manager:
            raise _denied(f"{peer.presented.name} is not a manager of this cluster")

    def _node_of(self, peer: Peer) -> Node | None:
        identity = peer.presented.identity
        self._check_cluster(identity.cluster)
        return self._view().nodes.get(identity.node_id) if isinstance(identity, NodeIdentity) else None

    def _check_cluster(self, claimed: str) -> None:
        """Raise Refused if the certificate names another cluster, because a user-supplied root CA may sign for several.

        Raises Unavailable("manager.no_leader") while this manager has no state yet.
        """
        authority = self._view().authority
        if authority is None:
            raise Unavailable(
                "manager.no_leader", "this manager has not loaded the cluster state yet", hint="try again in a moment"
            )
        if authority.cluster != claimed:
            raise _denied("the certificate is for another cluster")


def _check_role(user: User, role: UserRole, method: AnyMethod) -> None:
    """Raise Refused unless the effective `role` of a user, or the grant `--exec`, allows an RPC method."""
    if role.allows(method.needs):
        return
    message = f"{user.name} has the role {role}, and this action needs {method.needs}"
    if not (method.is_exec and role is UserRole.DEPLOYER):
        raise _denied(message, "ask a cluster admin for access")
    if user.limit is None or not user.limit.may_exec:
        options = "--exec" if user.limit is not None else "--stacks and --exec"
        raise _denied(message, f"ask a cluster admin to repeat `stackd user add` for {user.name} with {options}")


@contextmanager
def _log_refusals(caller: Caller, method: AnyMethod) -> Iterator[None]:
    """Log any call that is refused inside the block."""
    try:
        yield
    except Refused:
        log.warning("call refused: who=%s from=%s method=%s", caller.principal, caller.address or "here", method.name)
        raise


def _too_many_streams(message: str) -> Refused:
    return Refused(
        "api.streams.too_many", message, hint="stop some commands that follow logs or events, or that wait for a rollout"
    )


def _expired(caller: Caller) -> Unavailable:
    """Return the error for an expired client certificate. The error is retryable, because a client that uses OIDC can log in
    again.
    """
    message = f"the certificate of {caller.principal.name} has expired"
    return Unavailable("api.certificate.expired", message, hint="ask a cluster admin for a new certificate")


def _denied(why: str, hint: str | None = None) -> Refused:
    return Refused("api.access.denied", why, hint=hint)
