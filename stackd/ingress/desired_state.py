"""Desired state of a node that runs the cluster's HTTP reverse proxy (an ingress node): HTTP routes, their backend tasks and
their TLS certificates.

Managers derive it from the replicated state and send it only to ingress nodes, which keep private keys in memory and never on
disk.
"""

from __future__ import annotations

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.engine.state.values import Attachment


class RouteBackend(Record):
    """A task to which the ingress proxy forwards HTTP requests, with the task's address on a network that the proxy is also
    attached to.
    """

    task: TaskId
    address: str


class IngressRoute(Record):
    """An HTTP route: requests for `host`, at or below `path`, go to `port` of the tasks in `servers`.

    With `secure`, the host is served over HTTPS, and HTTP redirects there once a certificate exists. An empty `service` deletes
    the route.
    """

    host: str
    path: str
    service: str = ""
    port: int = 0
    http2: bool = False
    secure: bool = False
    servers: tuple[RouteBackend, ...] = ()

    @property
    def key(self) -> str:
        return f"{self.host}{self.path}"


class HostCertificate(Record):
    """The TLS certificate chain and private key of a host name, as PEM, sent to nodes that run the ingress proxy. An empty
    `pem` tells them to delete the certificate.
    """

    host: str
    pem: bytes

    def __repr__(self) -> str:
        return f"Chain(host={self.host!r}, pem=<{len(self.pem)} bytes>)"


class ChallengeResponse(Record):
    """The response to an ACME challenge: served by `token` for http-01, or as a certificate for `host` for tls-alpn-01."""

    token: str
    answer: str
    host: str = ""


class NodeIngress(Record, tag="node-entry"):
    """Message in which a manager tells a node which HTTP routes and TLS certificates its ingress proxy should serve, in full or
    as an update.

      - `ports`: the HTTP and HTTPS ports, or None if the node serves nothing.
      - `attachments`: the proxy's own addresses on the networks of the backend tasks.
      - `complete`: `sites` (routes) and `chains` (certificates) are full lists; otherwise they hold only the changes.
      - `answers`: the responses to all pending ACME challenges.
      - `by_tls`: ACME servers validate with tls-alpn-01 on the HTTPS port.
    """

    ports: tuple[int, int] | None
    attachments: tuple[Attachment, ...] = ()
    complete: bool = True
    sites: tuple[IngressRoute, ...] = ()
    chains: tuple[HostCertificate, ...] = ()
    answers: tuple[ChallengeResponse, ...] = ()
    by_tls: bool = False


NO_INGRESS = NodeIngress(ports=None)


def merge_ingress_update(known: NodeIngress, message: NodeIngress) -> NodeIngress:
    """Merge a manager's update `message` into the ingress node's desired routes and certificates. The result is complete and
    sorted.
    """
    sites = {} if message.complete else {site.key: site for site in known.sites}
    chains = {} if message.complete else {chain.host: chain for chain in known.chains}
    sites |= {site.key: site for site in message.sites}
    chains |= {chain.host: chain for chain in message.chains}
    return msgspec.structs.replace(
        message,
        complete=True,
        sites=tuple(site for _, site in sorted(sites.items()) if site.service),
        chains=tuple(chain for _, chain in sorted(chains.items()) if chain.pem),
    )
