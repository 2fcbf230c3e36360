"""Nodes in Docker's JSON format."""

from __future__ import annotations

import base64
from functools import lru_cache, partial

import msgspec

from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.docker_api.fields import common_fields
from stackd.docker_api.filters import Filters
from stackd.docker_api.request import DockerApiRequest, find_one
from stackd.docker_api.spec_to_json import resources_body
from stackd.engine.schedule.network_drivers import ENCRYPTED
from stackd.engine.state.model import Node
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.security.identity import issuer_name_and_key
from stackd.spec.docker.body import Body, omit_empty

LOOPBACK_ADDRESS = "127.0.0.1"
"""The address reported for a node that has none, as in a single-node cluster."""

MANAGER_PORT = 2377
"""Docker's default manager port, which is reported for the manager of a single-node cluster although it listens on no port."""

_PLUGIN_KINDS = ("log", "network", "volume")
_ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64"}


def hostname_of(view: View, node: Node) -> str:
    status = view.node_statuses.get(node.id)
    return status.description.hostname if status is not None else ""


def node_named(view: View, reference: str) -> Node:
    """Return the node with this ID, hostname or ID prefix. Raises HttpError."""
    return find_one(view.nodes.values(), reference, "node", lambda node: node.id, lambda node: hostname_of(view, node))


def nodes(view: View, request: DockerApiRequest) -> list[msgspec.Raw]:
    filters = Filters(request, "id", "name", "label", "node.label", "role", "membership")
    for name, words in {"role": tuple(Role), "membership": ("accepted", "pending")}.items():
        for word in filters.values(name):
            if word not in words:
                raise HttpError(400, f"invalid {name} filter: '{word}'")
    return [
        request.list_item(node, partial(node_body, view, node, request.leader), partial(_placeholder, node))
        for node in sorted(view.nodes.values(), key=lambda node: node.id)
        if filters.matches("id", node.id.startswith)
        and filters.matches("name", hostname_of(view, node).startswith)
        and filters.matches("role", node.role.__eq__)
        and filters.matches("membership", "accepted".__eq__)
        and filters.matches_swarm_labels(dict(node.labels), "node.label")
        and filters.matches_swarm_labels(_engine_labels(view, node))
    ]


def _placeholder(node: Node, labels: dict[str, str]) -> Body:
    return {"ID": node.id, "Spec": {"Labels": labels, "Role": str(node.role)}, "Status": {"State": "unknown"}}


def _plugins(features: tuple[str, ...]) -> list[Body]:
    """Return the log, network and volume drivers among a node's features, such as `volume:local`."""
    parts = (feature.partition(":") for feature in sorted(set(features)))
    return [{"Type": kind.capitalize(), "Name": name} for kind, _, name in parts if kind in _PLUGIN_KINDS and name != ENCRYPTED]


def _engine_labels(view: View, node: Node) -> dict[str, str]:
    status = view.node_statuses.get(node.id)
    return dict(status.description.engine_labels) if status is not None else {}


def node_spec(node: Node) -> Body:
    return {"Labels": dict(node.labels), "Role": str(node.role), "Availability": str(node.availability)}


def node_body(view: View, node: Node, leader: NodeId) -> Body:
    status = view.node_statuses.get(node.id)
    changed = status.at if status is not None else node.created_at
    body = common_fields(node.id, node.version, node.created_at, Instant(max(changed, node.created_at)))
    body["Spec"] = node_spec(node)
    if status is None:
        return {**body, "Description": {"Platform": {}, "Resources": {}, "Engine": {}}, "Status": {"State": "unknown"}}
    described = status.description
    body["Description"] = {
        "Hostname": described.hostname,
        "Platform": {"Architecture": _ARCHITECTURES.get(described.arch, described.arch), "OS": described.os},
        "Resources": resources_body(described.resources),
        "Engine": omit_empty(
            EngineVersion=described.engine_version or f"stackd {status.version}".strip(),
            Labels=dict(described.engine_labels) or None,
            Plugins=_plugins(described.features),
        ),
        "TLSInfo": tls_info(view),
    }
    address = status.address or LOOPBACK_ADDRESS
    body["Status"] = {"State": str(status.state), **omit_empty(Message=status.message), "Addr": address}
    if status.manager is not None or node.id == leader:
        reached = node.id == leader or (status.manager is not None and status.manager.reachable)
        listens = status.manager.address if status.manager is not None else ""
        body["ManagerStatus"] = {
            **omit_empty(Leader=node.id == leader),
            "Reachability": "reachable" if reached else "unreachable",
            "Addr": listens or f"{address}:{MANAGER_PORT}",
        }
    return body


def tls_info(view: View) -> Body:
    """Return Docker's `TLSInfo`: the trusted root CA, and the issuer of the node certificates."""
    return _tls_info(view.authority.root_pem) if view.authority is not None else {}


@lru_cache(maxsize=4)
def _tls_info(root: bytes) -> Body:
    name, key = issuer_name_and_key(root)
    return {
        "TrustRoot": root.decode(),
        "CertIssuerSubject": base64.b64encode(name).decode(),
        "CertIssuerPublicKey": base64.b64encode(key).decode(),
    }
