"""Messages by which a manager confirms and inspects a node's networks, and the node features for networks and routes."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.base.records import Record
from stackd.net.desired_state import NetworkObservation

OVERLAY_ENCRYPTION_FEATURE = "network:encrypted"
"""Feature flag by which a node tells managers that it can encrypt overlay traffic. The node advertises its public key as a
separate flag.
"""

ROUTING_MESH_FEATURE = "ports-span-nodes"
"""Node feature flag: the node takes part in the routing mesh, and its agent supports `NodeMeshPorts`."""

INGRESS_FEATURE = "takes-names"
"""Feature flag by which a node tells managers that it can run the HTTP ingress proxy, and accepts routes for it
(`NodeIngress`).
"""

INGRESS_ERROR_PREFIX = "it takes no requests for host names"
"""Prefix of the warning that an ingress node reports when its proxy can't serve requests."""


class NetworkBarrier(Record, tag="settle"):
    """Request to acknowledge once all earlier network and published-port updates have been applied. Sent only to agents that
    receive cluster-wide network updates.
    """

    number: int


class NetworkBarrierAck(Record, tag="settled"):
    """The agent's confirmation that it has applied all network updates that the manager sent before its request
    (`NetworkBarrier`) with this number.
    """

    number: int


class NetworkStatusRequest(QueryRequest, tag="network-question"):
    """Request for the observed state of the node's networks."""


class NetworkReport(QueryResponse, tag="network-report"):
    """The observed state of the node's networks, in reply to a `NetworkStatusRequest`."""

    networks: tuple[NetworkObservation, ...]
