"""Who may call what: decided for every call, from the replicated state as this manager has it.

A certificate says who calls and can only narrow what is allowed. A node may call if it is a member of the cluster and its role,
in the state and in its certificate, is the one that the method asks for; a person, if there is a record of that name and its
role and the certificate's both reach as far. Managers may name whom they call for; then it is that one who is looked at.
When the state takes a right away, what is still being streamed on the strength of it ends at once.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import assert_never

import msgspec

from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.transport.mtls import STREAMS_OF_PEOPLE, Peer
from stackd.base.errors import Refused, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.state.model import Node, User
from stackd.engine.state.store import Changes
from stackd.engine.state.values import Principal, PrincipalKind, Role, UserRole
from stackd.engine.state.view import View
from stackd.security.identity import NodeIdentity, UserIdentity

log = logging.getLogger(__name__)

STREAMS_PER_PERSON = 64
"""Streams that one user may have open: each `--follow`, and each command that waits, holds one."""


class Access:
    """The rights of those who reach this manager over the network. Have `notice` told of each applied entry."""

    def __init__(self, view: Callable[[], View]) -> None:
        self._view = view
        self._open: dict[asyncio.Timeout, tuple[Caller, AnyMethod]] = {}

    def identify(self, peer: Peer, named: Caller | None = None) -> Caller:
        """Who calls, by the certificate; `named` is whom a manager calls for. Raises Refused("api.access.denied"), and
        Unavailable("manager.no_leader") while this manager knows nothing yet."""
        identity = peer.presented.identity
        self._check_cluster(identity.cluster)
        if named is not None:
            self._check_manager(peer)
            role, address = self._reach(named.principal, named.role), named.address or peer.address
            return msgspec.structs.replace(named, role=role, address=address, carried=True)
        match identity:
            case NodeIdentity():
                node = Principal(kind=PrincipalKind.NODE, name=identity.node_id)
                return Caller(principal=node, node_role=identity.role, address=peer.address)
            case UserIdentity():
                person = Principal(kind=PrincipalKind.CERTIFICATE, name=identity.name)
                return Caller(principal=person, role=self._reach(person, identity.role), address=peer.address)
            case other:
                assert_never(other)

    def check(self, caller: Caller, method: AnyMethod) -> None:
        """Raises Refused("api.access.denied") if the caller may not call the method."""
        with _logged(caller, method):
            self._check(caller, method)

    def agent(self, peer: Peer) -> NodeId:
        """The node whose agent opens a stream. Raises Refused("api.access.denied")."""
        node = self._node_of(peer)
        if node is None:
            log.warning("agent refused: who=%s from=%s", peer.presented.name, peer.address)
            raise _denied(f"{peer.presented.name} is not a node of this cluster")
        return node.id

    @asynccontextmanager
    async def scope(self, caller: Caller, method: AnyMethod) -> AsyncIterator[None]:
        """What a stream lives in; raises Refused("api.access.denied") when the caller's right ends, and at once with
        api.streams.too_many."""
        with _logged(caller, method):
            self._check_streams(caller.principal)
        try:
            async with asyncio.timeout(None) as limit:
                self._open[limit] = (caller, method)
                try:
                    yield
                finally:
                    del self._open[limit]
        except TimeoutError:
            if not limit.expired():
                raise
            raise _denied(f"{caller.principal.name} may not call {method.name} any more") from None

    def notice(self, changes: Changes) -> None:
        """An entry was applied: cut what nobody has a right to any more."""
        touched = any(isinstance(row, Node | User) for row in changes.puts)
        if not touched and not any(table in ("nodes", "users") for table, _ in changes.deletes):
            return
        for limit, (caller, method) in tuple(self._open.items()):
            try:
                self._check(caller, method)
            except Refused:
                log.warning("cut off: who=%s method=%s", caller.principal, method.name)
                limit.reschedule(asyncio.get_running_loop().time())

    def _reach(self, principal: Principal, role: UserRole) -> UserRole:
        """How far a person's record and certificate, which says `role`, both reach."""
        user = self._view().users.get(principal.name) if principal.kind is PrincipalKind.CERTIFICATE else None
        return role.within(user.role) if user is not None else role

    def _check(self, caller: Caller, method: AnyMethod) -> None:
        """Whether state and certificate let the caller call the method."""
        principal = caller.principal
        match principal.kind:
            case PrincipalKind.LOCAL_USER:
                return
            case PrincipalKind.CERTIFICATE:
                if principal.name not in self._view().users:
                    raise _denied(f"there is no user {principal.name}", "`stackd cluster ca user` lets one in")
                if method.nodes is not None:
                    raise _denied(f"{principal.name} is not a node, and only nodes call {method.name}")
                if not (role := self._reach(principal, caller.role)).allows(method.needs):
                    why = f"{principal.name} has the role {role}, and {method.name} needs {method.needs}"
                    raise _denied(why, "ask an admin of the cluster")
            case PrincipalKind.NODE:
                node = self._view().nodes.get(principal.name)
                if node is None:
                    raise _denied(f"node {principal.name} is not a node of this cluster")
                is_manager = node.role is Role.MANAGER and caller.node_role is not Role.WORKER
                if method.nodes is None or (method.nodes is Role.MANAGER and not is_manager):
                    raise _denied(f"node {principal.name} may not call {method.name}")
            case PrincipalKind.SOURCE | PrincipalKind.SYSTEM:
                raise _denied(f"{principal} is nobody who calls")
            case other:
                assert_never(other)

    def _check_streams(self, principal: Principal) -> None:
        """Whether the person may have one more stream: what nodes need must not be used up by a script."""
        people = [caller.principal for caller, _ in self._open.values() if caller.principal.kind is not PrincipalKind.NODE]
        if principal.kind is PrincipalKind.CERTIFICATE and people.count(principal) >= STREAMS_PER_PERSON:
            raise _crowded(f"{principal.name} has {STREAMS_PER_PERSON} streams open, and one user may have no more")
        if principal.kind is not PrincipalKind.NODE and len(people) >= STREAMS_OF_PEOPLE:
            raise _crowded(f"users have {STREAMS_OF_PEOPLE} streams open, and a manager serves no more")

    def _check_manager(self, peer: Peer) -> None:
        node = self._node_of(peer)
        if node is None or node.role is not Role.MANAGER or not peer.is_manager:
            raise _denied(f"{peer.presented.name} is not a manager of this cluster")

    def _node_of(self, peer: Peer) -> Node | None:
        identity = peer.presented.identity
        self._check_cluster(identity.cluster)
        return self._view().nodes.get(identity.node_id) if isinstance(identity, NodeIdentity) else None

    def _check_cluster(self, named: str) -> None:
        """A root that people bring may have signed for other clusters as well. Raises also Unavailable("manager.no_leader")
        while this manager knows nothing yet."""
        authority = self._view().authority
        if authority is None:
            raise Unavailable("manager.no_leader", "this manager has not caught up yet", hint="try again in a moment")
        if authority.cluster != named:
            raise _denied("the certificate is for another cluster")


@contextmanager
def _logged(caller: Caller, method: AnyMethod) -> Iterator[None]:
    """Whoever is refused in here stands in the log."""
    try:
        yield
    except Refused:
        log.warning("refused: who=%s from=%s method=%s", caller.principal, caller.address or "here", method.name)
        raise


def _crowded(why: str) -> Refused:
    return Refused("api.streams.too_many", why, hint="end commands that follow logs or events, or that wait")


def _denied(why: str, hint: str | None = None) -> Refused:
    return Refused("api.access.denied", why, hint=hint)
