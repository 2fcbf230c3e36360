"""Serves the web dashboard on a manager's network address (`--ui-addr`), so that it can be opened from other devices such as
phones. Access requires a sign-in link from this machine's admin (`stackd ui invite`).

A link names a cluster user. Each dashboard call is made and authorized as that user, so roles apply and a removed user loses
access. Links and sessions exist only in this daemon's memory.
"""

from __future__ import annotations

import ipaddress
import socket
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from stackd.api.node import INVITE, Invitation, InviteRequest
from stackd.api.rpc.method import A, Caller, Q, Streaming, Unary
from stackd.api.rpc.router import RpcRouter, handles
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import NotFound
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.daemon.listeners.no_dashboard import not_served
from stackd.daemon.listeners.server_certificate import ServerCertificate
from stackd.daemon.roles.base import NOT_A_MANAGER
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.state.model import User
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.view import View
from stackd.http.server import Limits, serve_tcp
from stackd.manager.auth.revocation import generation_of
from stackd.security.tls import server_context
from stackd.web.server import DashboardApp
from stackd.web.sessions import DashboardAddress, SessionStore

if TYPE_CHECKING:
    from stackd.daemon.roles.manager import ManagerRole
    from stackd.manager.auth.issuer import Issuer

DASHBOARD_PATH = "page"
"""URL path of the dashboard. It doesn't have to be secret, because the session cookie applies to the whole host."""

CODE_SECONDS = 3600.0
"""Lifetime of an unused dashboard invitation link, which allows time to deliver it."""

_LIMITS = Limits(connections=512, head_bytes=16 * 1024, idle_seconds=60.0)
_INVITE_HINT = "ask an admin to create a link with `stackd ui invite NAME`"
_WILDCARD_HOSTS = ("", "0.0.0.0", "::")  # wildcard addresses


@dataclass(frozen=True, slots=True, kw_only=True)
class DashboardDeps:
    """The parts of a manager node that the web dashboard uses. `calls` (RPCs), `view` (the cluster state) and `issuer` (the CA)
    raise StackdError while the node isn't a manager. `places` returns the addresses and host names at which users reach the
    node.
    """

    calls: Callable[[], RpcRouter]
    view: Callable[[], View]
    issuer: Callable[[], Issuer]
    node_id: Callable[[], NodeId]
    places: Callable[[], tuple[str, ...]]
    clock: Clock


class UserClient:
    """A client with which the web dashboard makes RPC calls through this manager, with the permissions of the signed-in user.
    Implements `web.cluster_client.Cluster`.
    """

    def __init__(self, node: DashboardDeps, user: User) -> None:
        self._node = node
        self._name = user.name
        self._generation = generation_of(user)
        self._limit = user.limit

    @property
    def _caller(self) -> Caller:
        """Return the RPC caller identity of the dashboard's user. Authorization later rejects a user who was removed after
        being invited.
        """
        user = self._node.view().users.get(self._name)
        principal = Principal(kind=PrincipalKind.CERTIFICATE, name=self._name)
        role = user.role if user is not None else UserRole.VIEWER
        limit = (user.limit if user is not None else None) or self._limit
        return Caller(principal=principal, role=role, address="page", generation=self._generation, limit=limit)

    async def call(self, method: Unary[Q, A], request: Q) -> A:
        return await self._node.calls().call(method, request, self._caller)

    async def stream(self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        async with aclosing(self._node.calls().stream(method, request, self._caller)) as items:
            async for item in items:
                yield item


class DashboardListener:
    """The dashboard's listener. `address` is HOST:PORT. `url` is its public URL, if that differs."""

    def __init__(self, node: DashboardDeps, address: str, url: str = "") -> None:
        self._node = node
        self._address = address
        self._url = url.rstrip("/")
        self._port = 0
        self._signin = SessionStore(
            DashboardAddress(origins=self.origins, sign_in_hint=_INVITE_HINT, base_path=DASHBOARD_PATH), time.monotonic
        )

    @handles(INVITE)
    async def invite(self, request: InviteRequest, caller: Caller) -> Invitation:
        """Create a sign-in link for a user. Raises Refused("daemon.ui.none") or NotFound("cluster.user.unknown")."""
        if not self._port:
            raise not_served()
        user = self._node.view().users.get(request.user)
        if user is None:
            hint = f"create the user with `stackd cluster ca user {request.user}`"
            raise NotFound("cluster.user.unknown", f'user "{request.user}" not found', hint=hint)
        link = self._signin.invite(UserClient(self._node, user), request.stay_seconds, CODE_SECONDS)
        return Invitation(url=link, role=user.role.value)

    def origins(self) -> tuple[str, ...]:
        """Return the web origins (scheme, host and port) at which browsers reach the dashboard, starting with the one used in
        sign-in links.
        """
        if self._url:
            return (self._url,)
        scheme, names = "http" if self._is_behind_proxy else "https", self._names()
        return tuple(f"{scheme}://{f'[{name}]' if ':' in name else name}:{self._port}" for name in names)

    @property
    def _is_behind_proxy(self) -> bool:
        return _is_loopback(ManagerAddress.parse(self._address).host)

    def _names(self) -> tuple[str, ...]:
        own = (ManagerAddress.parse(self._address).host, *self._node.places())
        return tuple(dict.fromkeys(name for name in own if name not in _WILDCARD_HOSTS))

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[int]:
        """Serve the dashboard for the duration of the block, and yield the port. On a loopback address it serves plain HTTP,
        for a TLS-terminating proxy. Raises Refused("api.listen.failed").
        """
        listen_address, node = ManagerAddress.parse(self._address), self._node
        own = ServerCertificate(
            node.issuer, node.node_id, self._names, node.clock, lambda material: server_context(lambda: material)
        )
        tls = None if self._is_behind_proxy else own.context
        async with serve_tcp(
            listen_address.host, listen_address.port, DashboardApp(self._signin), tls=tls, limits=_LIMITS
        ) as self._port:
            yield self._port
        self._port = 0


def build_dashboard_listener(supervisor: Supervisor, address: str, url: str) -> DashboardListener:
    """Create the HTTP server of the web dashboard. It looks up the node's role on each use, and works only while the node is a
    manager.
    """

    def role() -> ManagerRole:
        if not is_manager(supervisor.role):
            raise NOT_A_MANAGER
        return supervisor.role

    def places() -> tuple[str, ...]:
        known = supervisor.data_dir.saved_identity
        advertised = ManagerAddress.parse(known.advertise).host if known is not None and known.advertise else ""
        return advertised, socket.gethostname(), "127.0.0.1", "localhost"

    node = DashboardDeps(
        calls=lambda: role().calls,
        view=lambda: role().manager.writer.view,
        issuer=lambda: role().manager.issuer,
        node_id=lambda: (
            supervisor.data_dir.saved_identity.node_id if supervisor.data_dir.saved_identity is not None else NodeId("")
        ),
        places=places,
        clock=supervisor.clock,
    )
    return DashboardListener(node, address, url)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
