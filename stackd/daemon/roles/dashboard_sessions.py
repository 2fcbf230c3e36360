"""Connects the dashboard's sessions to the cluster's users and stored sign-ins.

A cookie is checked against this manager's copy of the state, which needs no quorum. The leader checks the sign-in again with
each call, so a manager that has missed a revocation can show only what it knew before.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass

from stackd.api.control.sign_ins import REVOKE_SIGN_INS, USE_SIGN_IN, SignInsRequest, UseSignInRequest
from stackd.api.rpc.method import Caller, Streaming, Unary
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import NotFound, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.state.model import User
from stackd.engine.state.model.sign_ins import SignIn
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.manager.auth.revocation import generation_of
from stackd.manager.auth.sign_ins import new_token, session_of, token_digest, token_id, user_named
from stackd.manager.core.writer import Writer

DASHBOARD_PATH = "page"
"""URL path of a shared dashboard. It doesn't have to be secret, because the session cookie applies to the whole host."""

REPLICATION_SECONDS = 5.0
"""Time that a follower waits for a new session to reach its state before it answers the browser."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DashboardManager:
    """The parts of a manager that the dashboard uses. They raise StackdError while the node isn't a manager."""

    calls: Callable[[], RpcRouter]
    writer: Callable[[], Writer]
    node_id: Callable[[], NodeId]
    has_leader: Callable[[], bool]


class UserClient:
    """Makes the dashboard's RPCs with the current rights of a user. Implements `web.cluster_client.ClusterClient`."""

    def __init__(self, manager: DashboardManager, user: User, sign_in: SignIn | None = None) -> None:
        self._manager = manager
        self._user = user
        self._sign_in = sign_in

    @property
    def _caller(self) -> Caller:
        """Return the user as a caller. Authorization rejects it if the user or the sign-in has been removed."""
        user, sign_in = self._manager.writer().view.users.get(self._user.name) or self._user, self._sign_in
        return Caller(
            principal=Principal(kind=PrincipalKind.CERTIFICATE, name=user.name),
            role=user.role.within(sign_in.max_role if sign_in else UserRole.ADMIN),
            address="page",
            generation=generation_of(self._user),
            limit=user.limit or self._user.limit,
            sign_in=sign_in.id if sign_in else "",
        )

    async def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        return await self._manager.calls().call(method, request, self._caller)

    async def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        async with aclosing(self._manager.calls().stream(method, request, self._caller)) as items:
            async for item in items:
                yield item


class StoredSessions:
    """The sessions in the cluster's state. Implements `web.sessions.SharedSessions`."""

    def __init__(self, manager: DashboardManager) -> None:
        self._manager = manager

    async def start(self, code: str, address: str) -> tuple[str, float] | None:
        if not (id := token_id(code)):
            return None
        cookie, manager = new_token(id), self._manager
        request = UseSignInRequest(id=id, code_digest=token_digest(code), cookie_digest=token_digest(cookie), address=address)
        node = Caller(principal=Principal(kind=PrincipalKind.NODE, name=manager.node_id()))
        try:
            started = await manager.calls().call(USE_SIGN_IN, request, node)
        except NotFound:
            return None
        with suppress(TimeoutError):  # the link is spent, so the browser must get its cookie in any case
            await asyncio.wait_for(manager.writer().applied.wait_for(started.index), REPLICATION_SECONDS)
        return cookie, started.seconds

    def find(self, cookie: str) -> UserClient | None:
        if not token_id(cookie):
            return None
        writer = self._manager.writer()
        if (session := session_of(writer.view, cookie, writer.now)) is not None:
            return UserClient(self._manager, user_named(writer.view, session.user), session)
        if not self._manager.has_leader():  # a manager that has just started may not have applied the sign-in yet
            raise Unavailable("manager.no_leader", "the cluster currently has no leader")
        return None

    async def end(self, cookie: str) -> None:
        if (client := self.find(cookie)) is not None:
            await client.call(REVOKE_SIGN_INS, SignInsRequest(ids=(token_id(cookie),)))
