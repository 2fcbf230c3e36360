"""The `ingress` network of the Docker API's listings.

stackd's routing mesh needs no network, but service discovery in tools such as Prometheus finds the published ports of a service
through its addresses on `ingress`. So a service or task with such ports is shown on it, with an address that it really has: its
first on an overlay network, or else a node's, where the ports are published.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Iterable

from stackd.base.ids import NetworkId
from stackd.docker_api.errors import already_exists, failed_precondition, invalid_argument
from stackd.docker_api.nodes import LOOPBACK_ADDRESS
from stackd.docker_api.refusals import network_exists
from stackd.engine.state.model import Network, Service
from stackd.engine.state.values import Attachment
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.stack import NetworkSpec, Port, PublishMode

INGRESS = "ingress"

REMOVED = NetworkSpec(name="")
"""The value of `Cluster.docker_ingress` after a client has removed the network."""

NO_EFFECT = "the ingress network exists only for compatibility: stackd's routing mesh uses neither its subnet nor its options"

_DEFAULT = NetworkSpec(name=INGRESS)
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}")
_ID_LENGTH = 25


def ingress_network(view: View) -> Network | None:
    """Return a record for the `ingress` network, or None if a client has removed it or a real network has its name."""
    cluster = view.cluster
    if cluster is None or not (spec := cluster.docker_ingress or _DEFAULT).name or spec.name in view.networks:
        return None
    identifier = NetworkId(hashlib.sha256(f"{spec.name} {cluster.id}".encode()).hexdigest()[:_ID_LENGTH])
    return Network(name=spec.name, id=identifier, spec=spec, created_at=cluster.created_at, updated_at=cluster.created_at)


def is_ingress(view: View, network: Network) -> bool:
    return network.name not in view.networks and network == ingress_network(view)


def ingress_user(view: View) -> Service | None:
    """Return a service that publishes a port on the routing mesh, or None."""
    for service in view.services.values():
        if not service.removing and (row := view.specs.get(service.submitted.spec)) and uses_ingress(row.spec.ports):
            return service
    return None


def check_removal(view: View) -> None:
    """Raise HttpError if Swarm would refuse to remove the `ingress` network."""
    if (service := ingress_user(view)) is not None:
        raise failed_precondition(f"ingress network cannot be removed because service {service.id} depends on it")


def check_replacement(view: View, spec: NetworkSpec) -> None:
    """Raise HttpError if `spec` can't become the `ingress` network."""
    if (present := ingress_network(view)) is not None:
        raise already_exists(f"ingress network ({present.id}) is already present")
    if spec.name in view.networks:
        raise network_exists(spec.name)
    if spec.driver != "overlay":
        raise HttpError(403, "Ingress network can only be global scope network: use the driver overlay")
    if not _NAME.fullmatch(spec.name):
        raise invalid_argument("name must be valid as a DNS name component")
    if spec.is_encrypted:
        raise invalid_argument("the routing mesh cannot be encrypted with an option of the ingress network")
    for pool in spec.pools:
        try:
            ipaddress.ip_network(pool.subnet, strict=False)
        except ValueError:
            raise invalid_argument(f"ipam configuration: invalid subnet {pool.subnet}") from None


def uses_ingress(ports: Iterable[Port]) -> bool:
    return any(port.mode is PublishMode.INGRESS for port in ports)


def ingress_address(view: View, attachments: Iterable[Attachment], node: str) -> str:
    """Return the address on `ingress`, in CIDR notation, of a service or task with these overlay `attachments`."""
    if address := next((one.v4 or one.v6 for one in attachments), ""):
        return address
    status = view.node_statuses.get(node)
    host = (status.address if status is not None else "") or LOOPBACK_ADDRESS
    return f"{host}/{128 if ':' in host else 32}"
