"""Server certificates for listeners whose clients verify the host name, which a manager's node certificate doesn't contain.
They are issued on demand and kept only in memory.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING

from stackd.api.transport.mtls import TlsMaterial
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import DAY, Clock, Duration, Instant, after
from stackd.security.identity import NodeKey

if TYPE_CHECKING:
    from stackd.manager.auth.issuer import Issuer

LIFETIME = Duration(7 * DAY)
"""Lifetime of a server certificate. It is renewed after half of that."""


class ServerCertificate:
    """An automatically renewed TLS certificate for a manager's HTTPS ports, whose clients verify the host name.

    `issuer` returns the cluster's CA, and raises StackdError while the node isn't a manager. `places` returns the addresses and
    host names to include. `context_of` builds the listener's TLS context, including any client authentication.
    """

    def __init__(
        self,
        issuer: Callable[[], Issuer],
        node_id: Callable[[], NodeId],
        places: Callable[[], tuple[str, ...]],
        clock: Clock,
        context_of: Callable[[TlsMaterial], ssl.SSLContext],
    ) -> None:
        self._issuer = issuer
        self._node_id = node_id
        self._host_names = places
        self._clock = clock
        self._context_of = context_of
        self._cached: tuple[tuple[object, ...], Instant, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for the next connection. If no certificate can be issued, return a context that fails every
        handshake.
        """
        try:
            issuer, places, now = self._issuer(), self._host_names(), self._clock.now()
            if self._cached is None or self._cached[0] != (issuer.roots, places) or now > self._cached[1]:
                key = NodeKey.create()
                certificate = issuer.issue_listener(key.request(), self._node_id(), places, LIFETIME)
                context = self._context_of(TlsMaterial(certificate, key.pem(), issuer.roots))
                self._cached = (issuer.roots, places), after(now, LIFETIME // 2), context
            return self._cached[2]
        except StackdError:
            return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
