"""The TLS port of the Docker-compatible API, for users with a cluster certificate (`stackd user add`).

The Docker CLI verifies the server's host name, so this port has its own server certificate.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING

from stackd.api.rpc.method import Caller
from stackd.api.transport.mtls import Peer
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.daemon.listeners.server_certificate import ServerCertificate
from stackd.http.messages import Request
from stackd.security.identity import read_certificate
from stackd.security.tls import mutual_context

if TYPE_CHECKING:
    from stackd.manager.auth.authorization import Authorizer
    from stackd.manager.auth.issuer import Issuer

PORT = 2376
"""Docker's standard port for TLS."""


class DockerPort:
    """The TLS context and client authentication of the Docker-compatible API's TCP port. `issuer` returns the local manager's
    CA and `access` its authorizer; both raise StackdError while the node isn't a manager. `places` returns the addresses and
    host names at which users reach the node.
    """

    def __init__(
        self,
        issuer: Callable[[], Issuer],
        access: Callable[[], Authorizer],
        node_id: Callable[[], NodeId],
        places: Callable[[], tuple[str, ...]],
        clock: Clock,
    ) -> None:
        self._access = access
        own = ServerCertificate(issuer, node_id, places, clock, lambda material: mutual_context(material, server=True))
        self.context = own.context

    def caller(self, request: Request) -> Caller:
        """Identify the caller by the request's client certificate. Raises Refused("api.access.denied")."""
        certificate = ssl.DER_cert_to_PEM_cert(request.certificate).encode()
        return self._access().identify(Peer(read_certificate(certificate), request.address))
