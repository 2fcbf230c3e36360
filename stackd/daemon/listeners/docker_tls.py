"""Docker's API on a port, for people with a certificate of the cluster (`stackd cluster ca user`).

Docker's command looks whether the server's certificate is for the address that it was given, so this port has one of its own.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable

from stackd.api.control.exec import EXEC
from stackd.api.rpc.method import Caller
from stackd.api.transport.mtls import Peer
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.daemon.listeners.server_certificate import OwnCertificate
from stackd.http.messages import Request
from stackd.manager.auth.authorization import Access
from stackd.manager.auth.issuer import Issuer
from stackd.security.identity import read_certificate
from stackd.security.tls import mutual_context

PORT = 2376
"""Docker's own for this."""


class DockerPort:
    """Who comes to the port, and what it shows them. `issuer` and `access` are those of the manager that this node is, and
    raise StackdError while it is none; `places` are the addresses and names by which people reach it."""

    def __init__(
        self,
        issuer: Callable[[], Issuer],
        access: Callable[[], Access],
        node_id: Callable[[], NodeId],
        places: Callable[[], tuple[str, ...]],
        clock: Clock,
    ) -> None:
        self._access = access
        own = OwnCertificate(issuer, node_id, places, clock, lambda material: mutual_context(material, server=True))
        self.context = own.context

    def caller(self, request: Request) -> Caller:
        """Who asks, by the certificate that was shown. Raises Refused("api.access.denied")."""
        certificate = ssl.DER_cert_to_PEM_cert(request.certificate).encode()
        return self._access().identify(Peer(read_certificate(certificate), request.address))

    def check_admin(self, caller: Caller) -> None:
        """The engine belongs to admins, as a shell in a task does. Raises Refused("api.access.denied")."""
        self._access().check(caller, EXEC)
