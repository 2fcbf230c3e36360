"""Serves the web dashboard on a manager's network address (`--ui-addr`), so that it can be opened from other devices such as
phones. Access requires a sign-in link from this machine's admin (`stackd ui invite`).

A link names a cluster user. Each dashboard call is made and authorized as that user, so roles apply and a removed user loses
access. While the cluster can't store a link, because it has no quorum, the link and its session are kept in this
daemon's memory.
"""

from __future__ import annotations

import ipaddress
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from stackd.api.control.sign_ins import CREATE_SIGN_IN, INVITATION_SECONDS, CreateSignInRequest
from stackd.api.node import INVITE, Invitation, InviteRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.transport.addresses import ManagerAddress, listens_on
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.daemon.listeners.no_dashboard import not_served
from stackd.daemon.listeners.server_certificate import ServerCertificate
from stackd.daemon.roles.base import NOT_A_MANAGER
from stackd.daemon.roles.dashboard_sessions import DASHBOARD_PATH, DashboardManager, StoredSessions, UserClient
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.http.server import Limits, serve_tcp
from stackd.manager.auth.sign_ins import user_named
from stackd.security.tls import server_context
from stackd.web.server import DashboardApp
from stackd.web.sessions import DashboardAddress, SessionStore

if TYPE_CHECKING:
    from stackd.daemon.roles.manager import ManagerRole
    from stackd.manager.auth.issuer import Issuer

_LIMITS = Limits(connections=512, head_bytes=16 * 1024, idle_seconds=60.0)
_INVITE_HINT = "ask an admin to create a link with `stackd ui invite NAME`"
_WILDCARD_HOSTS = ("", "0.0.0.0", "::")  # wildcard addresses


@dataclass(frozen=True, slots=True, kw_only=True)
class DashboardDeps(DashboardManager):
    """The further parts of a manager that a listener needs: the CA, and the names at which users reach it."""

    issuer: Callable[[], Issuer]
    places: Callable[[], tuple[str, ...]]
    clock: Clock


class DashboardListener:
    """The dashboard's listener. `address` is HOST:PORT. `url` is its public URL, if that differs."""

    def __init__(self, node: DashboardDeps, address: str, url: str = "") -> None:
        self._node = node
        self._address = address
        self._url = url.rstrip("/")
        self._port = 0
        self._signin = SessionStore(
            DashboardAddress(origins=self.origins, sign_in_hint=_INVITE_HINT, base_path=DASHBOARD_PATH),
            time.monotonic,
            StoredSessions(node),
        )

    @handles(INVITE)
    async def invite(self, request: InviteRequest, caller: Caller) -> Invitation:
        """Create a sign-in link for a user. Raises Refused("daemon.ui.none") or NotFound("cluster.user.unknown")."""
        if not self._port:
            raise not_served()
        wanted = CreateSignInRequest(user=request.user, stay_seconds=request.stay_seconds, origin=self.origins()[0])
        try:
            link = await self._node.calls().call(CREATE_SIGN_IN, wanted, caller)
        except StackdError as error:
            user = user_named(self._node.writer().view, request.user)
            url = self._signin.invite(UserClient(self._node, user), request.stay_seconds, INVITATION_SECONDS)
            return Invitation(url=url, role=user.role.value, not_stored=error.message)
        return Invitation(url=link.url, role=link.role, id=link.id)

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
        host = ManagerAddress.parse(self._address).host
        own = sorted((host, *self._node.places()), key=lambda name: not listens_on(host, name))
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
            raise NOT_A_MANAGER.with_traceback(None)
        return supervisor.role

    def places() -> tuple[str, ...]:
        known = supervisor.data_dir.saved_identity
        advertised = ManagerAddress.parse(known.advertise).host if known is not None and known.advertise else ""
        return advertised, socket.gethostname(), "127.0.0.1", "localhost"

    node = DashboardDeps(
        calls=lambda: role().calls,
        writer=lambda: role().manager.writer,
        has_leader=lambda: role().has_leader(),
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
