"""Swarm's wording for the refusals of write requests, which scripts and client libraries look for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from stackd.base.errors import StackdError
from stackd.docker_api.errors import already_exists, failed_precondition, invalid_argument, unimplemented, with_explanation
from stackd.engine.admit.references import services_using
from stackd.engine.state.model import Network
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.stack import ExternalKind, PublishMode, TaskSpec

Wording = Mapping[str, HttpError]
"""A mapping from stackd's error codes to the errors that Docker Swarm returns in the same situation."""

_SIZE_LIMITS = {ExternalKind.SECRET: 500 * 1024, ExternalKind.CONFIG: 1000 * 1024}


@contextmanager
def worded(wording: Wording) -> Iterator[None]:
    """Convert a StackdError raised in the block to Docker Swarm's equivalent error, with stackd's explanation appended."""
    try:
        yield
    except StackdError as error:
        if error.code not in wording:
            raise
        raise with_explanation(wording[error.code], error) from error


def service_wording(view: View, name: str, spec: TaskSpec | None = None) -> Wording:
    """Return Swarm's errors for creating or updating the service `name` with `spec`."""
    present = view.service_named(name)
    return {
        "service.exists": already_exists(f"name conflicts with an existing object: service {name} already exists"),
        "service.mode": unimplemented("service mode change is not allowed"),
        "service.rollback.none": failed_precondition(
            f"service {present.id if present else name} does not have a previous spec"
        ),
        "volume.files_dropped": failed_precondition("the update would lose data"),
        "deploy.port.dnsrr": invalid_argument("EndpointSpec: port published with ingress mode can't be used with dnsrr mode"),
        **(_port_conflict(view, name, spec) if spec is not None else {}),
    }


def _port_conflict(view: View, name: str, spec: TaskSpec) -> Wording:
    wanted = {(port.protocol, port.published) for port in spec.ports if port.published}
    for service in view.services.values() if wanted else ():
        row, endpoint = view.specs.get(service.spec), view.endpoints.get(service.id)
        for port in (*(row.spec.ports if row else ()), *(endpoint.ports if endpoint else ())):
            if service.name != name and not service.removing and (port.protocol, port.published) in wanted:
                kind = "an ingress" if port.mode is PublishMode.INGRESS else "a host-published"
                text = f"port '{port.published}' is already in use by service '{service.name}' ({service.id}) as {kind} port"
                return {"deploy.port.conflict": invalid_argument(text)}
    return {}


def creation_wording(kind: ExternalKind, name: str) -> Wording:
    """Return Swarm's errors for creating a network, config or secret."""
    if kind is ExternalKind.NETWORK:
        return {
            "object.exists": network_exists(name),
            "object.name": invalid_argument("name must be valid as a DNS name component"),
        }
    characters = "only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]"
    return {
        "object.exists": already_exists(f"{kind} {name} already exists"),
        "object.name": invalid_argument(f"invalid name, {characters}" if name else "name must be provided"),
        "object.size": invalid_argument(f"{kind} data must be larger than 0 and less than {_SIZE_LIMITS[kind]} bytes"),
    }


def network_exists(name: str) -> HttpError:
    return HttpError(409, f"network with name {name} already exists")


def removal_wording(view: View, kind: ExternalKind, name: str) -> Wording:
    """Return Swarm's errors for removing a network, config or secret."""
    users = services_using(view, kind, name)
    network: Network | None = view.networks.get(name) if kind is ExternalKind.NETWORK else None
    if network is None:
        text = f"{kind} '{name}' is in use by the following service{'s' if len(users) > 1 else ''}: {', '.join(users)}"
        return {"object.in_use": invalid_argument(text)}
    service = view.service_named(users[0]) if users else None
    user = f"service {service.id}" if service is not None else "task"
    return {"object.in_use": failed_precondition(f"network {network.id} is in use by {user}")}


def node_wording(node_id: str) -> Wording:
    """Return Swarm's errors for updating or removing a node."""
    member = "is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
    return {
        "node.demote.last": failed_precondition("attempting to demote the last manager of the swarm"),
        "node.remove.manager": failed_precondition(f"node {node_id} {member}"),
        "node.remove.up": failed_precondition(f"node {node_id} is not down and can't be removed"),
    }
