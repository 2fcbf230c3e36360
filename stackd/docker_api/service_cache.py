"""A cache of the service list's JSON. A service is rendered again only when a record that it depends on has changed.

A client that waits for a service requests the list several times a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

import msgspec

from stackd.docker_api.ingress_network import INGRESS
from stackd.docker_api.request import ERROR_LABEL, DockerApiRequest
from stackd.docker_api.services import matching_services, service_placeholder, service_status, static_body
from stackd.engine.state.model import Service
from stackd.engine.state.view import View

_SPARE = 100
"""Margin for evicting removed services from the cache of service JSON: it is cleared when it has more entries than twice the
number of services plus this.
"""

_QUERIES_LIMIT = 8
"""Maximum number of distinct service list queries whose responses are cached."""

Parts = tuple[object, ...]
"""The records and options that a service's cached JSON depends on. They are compared by identity, because records are
immutable.
"""


class ServiceListCache:
    """A cache of the JSON that the Docker API returns for `GET /services`, for each service and for whole responses."""

    def __init__(self) -> None:
        self._bodies: dict[str, tuple[Parts, bytes]] = {}
        self._version = -1
        self._responses: dict[object, msgspec.Raw] = {}
        """Complete service list responses by query, valid until the cluster state's version changes."""

    def render(self, view: View, request: DockerApiRequest) -> msgspec.Raw:
        """Return the encoded list of services that match the request. Raises HttpError."""
        if view.version != self._version or len(self._responses) > _QUERIES_LIMIT:
            self._version, self._responses = view.version, {}
        query = (*sorted(request.query.items()), request.sees_values, request.is_from_docker_client)
        if (known := self._responses.get(query)) is None:
            known = self._responses[query] = msgspec.Raw(msgspec.json.encode(self._chosen(view, request)))
        return known

    def _chosen(self, view: View, request: DockerApiRequest) -> list[msgspec.Raw]:
        if len(self._bodies) > 2 * len(view.services) + _SPARE:
            self._bodies.clear()
        switches = (request.is_true("insertDefaults"), request.sees_values, request.is_from_docker_client)
        has_status = request.is_true("status")
        encode = msgspec.json.encode
        return [
            msgspec.Raw(
                request.contain(
                    service,
                    partial(self._one, view, service, request, switches, has_status),
                    lambda error, service=service: encode(service_placeholder(service, {ERROR_LABEL: error})),  # type: ignore[misc]
                )
            )
            for service in matching_services(view, request)
        ]

    def _one(self, view: View, service: Service, request: DockerApiRequest, switches: Parts, has_status: bool) -> bytes:
        parts = (*switches, service, *_dependencies(view, service, request))
        known = self._bodies.get(service.id)
        if known is None or not _are_same(known[0], parts):
            known = self._bodies[service.id] = parts, msgspec.json.encode(static_body(view, service, request))
        if not has_status:
            return known[1]
        return b'%s,"ServiceStatus":%s}' % (known[1][:-1], msgspec.json.encode(service_status(view, service)))


def _are_same(one: Parts, other: Parts) -> bool:
    return len(one) == len(other) and all(mine is theirs for mine, theirs in zip(one, other, strict=True))


def _dependencies(view: View, service: Service, request: DockerApiRequest) -> Iterator[object]:
    """Yield the other cluster records that a service's cached JSON depends on."""
    yield view.endpoints.get(service.id)
    yield view.rollouts.get(service.id)
    previous = service.previous
    digests: Sequence[str] = (service.spec, service.submitted.spec, *((previous.spec,) if previous is not None else ()))
    for digest in dict.fromkeys(digests):
        row = view.specs.get(digest)
        yield row
        if row is not None:
            if row.spec.ports:
                yield from (view.node_statuses.get(request.leader), view.networks.get(INGRESS), view.cluster)
            yield from (view.networks.get(one.network) for one in row.spec.networks)
            yield from (view.secrets.get(ref.source) for ref in row.spec.container.secrets)
            yield from (view.configs.get(ref.source) for ref in row.spec.container.configs)
