"""The `ingress` network of the Docker API's listings.

stackd's routing mesh needs no network, but service discovery in tools such as Prometheus finds the published ports of a service
through its addresses on `ingress`. So a service or task with such ports is shown on it, with an address that it really has: its
first on an overlay network, or else a node's, where the ports are published.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from stackd.base.ids import NetworkId
from stackd.docker_api.nodes import LOOPBACK_ADDRESS
from stackd.engine.state.model import Network
from stackd.engine.state.values import Attachment
from stackd.engine.state.view import View
from stackd.spec.stack import NetworkSpec, Port, PublishMode

INGRESS = "ingress"

_ID_LENGTH = 25


def ingress_network(view: View) -> Network | None:
    """Return a record for the `ingress` network, which isn't stored, or None if a real network has that name."""
    cluster = view.cluster
    if cluster is None or INGRESS in view.networks:
        return None
    identifier = NetworkId(hashlib.sha256(f"{INGRESS} {cluster.id}".encode()).hexdigest()[:_ID_LENGTH])
    at = cluster.created_at
    return Network(name=INGRESS, id=identifier, spec=NetworkSpec(name=INGRESS), created_at=at, updated_at=at)


def is_ingress(view: View, network: Network) -> bool:
    return network.name == INGRESS and INGRESS not in view.networks


def uses_ingress(ports: Iterable[Port]) -> bool:
    return any(port.mode is PublishMode.INGRESS for port in ports)


def ingress_address(view: View, attachments: Iterable[Attachment], node: str) -> str:
    """Return the address on `ingress`, in CIDR notation, of a service or task with these overlay `attachments`."""
    if address := next((one.v4 or one.v6 for one in attachments), ""):
        return address
    status = view.node_statuses.get(node)
    host = (status.address if status is not None else "") or LOOPBACK_ADDRESS
    return f"{host}/{128 if ':' in host else 32}"
