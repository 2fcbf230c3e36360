"""A certificate for a port of this manager at which people look whether it is for the address that they were given: a manager's
own names none. It is made when it is needed and kept in memory only."""

from __future__ import annotations

import ssl
from collections.abc import Callable

from stackd.api.transport.mtls import TlsMaterial
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import DAY, Clock, Duration, Instant, after
from stackd.manager.auth.issuer import Issuer
from stackd.security.identity import NodeKey

LIFE = Duration(7 * DAY)
"""Another one is made after half of it."""


class OwnCertificate:
    """`issuer` is that of the manager that this node is, and raises StackdError while it is none; `places` are the addresses
    and names by which people reach it. `context_of` says what the port asks of them."""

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
        self._places = places
        self._clock = clock
        self._context_of = context_of
        self._present: tuple[tuple[object, ...], Instant, ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        """For the next connection. While there is no certificate, it is one with which nobody gets in."""
        try:
            issuer, places, now = self._issuer(), self._places(), self._clock.now()
            if self._present is None or self._present[0] != (issuer.roots, places) or now > self._present[1]:
                key = NodeKey.create()
                certificate = issuer.issue_listener(key.request(), self._node_id(), places, LIFE)
                context = self._context_of(TlsMaterial(certificate, key.pem(), issuer.roots))
                self._present = (issuer.roots, places), after(now, LIFE // 2), context
            return self._present[2]
        except StackdError:
            return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
