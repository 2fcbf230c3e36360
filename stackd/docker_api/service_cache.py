"""A cache of the service list's JSON. A service is rendered again only when a record that it depends on has changed.

A client that waits for a service requests the list several times a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from stackd.docker_api.request import Asked
from stackd.docker_api.services import chosen_services, lasting_body, service_status
from stackd.engine.state.model import Service
from stackd.engine.state.view import View

_SPARE = 100
"""The cache is cleared when it has more entries than twice the number of services plus this margin."""

_QUESTIONS = 8
"""Maximum number of distinct queries whose responses are cached."""

Parts = tuple[object, ...]
"""The records and options that a cached body depends on. They are compared by identity, because records are immutable."""


class ServiceList:
    """A cache of encoded services and list responses."""

    def __init__(self) -> None:
        self._made: dict[str, tuple[Parts, bytes]] = {}
        self._version = -1
        self._answers: dict[object, msgspec.Raw] = {}
        """Complete responses by query, valid until the state's version changes."""

    def answer(self, view: View, asked: Asked) -> msgspec.Raw:
        """Return the encoded list of services that match the request. Raises HttpError."""
        if view.version != self._version or len(self._answers) > _QUESTIONS:
            self._version, self._answers = view.version, {}
        question = (*sorted(asked.query.items()), asked.sees_values)
        if (known := self._answers.get(question)) is None:
            known = self._answers[question] = msgspec.Raw(msgspec.json.encode(self._chosen(view, asked)))
        return known

    def _chosen(self, view: View, asked: Asked) -> list[msgspec.Raw]:
        if len(self._made) > 2 * len(view.services) + _SPARE:
            self._made.clear()
        switches, has_status = (asked.says("insertDefaults"), asked.sees_values), asked.says("status")
        return [self._one(view, service, asked, switches, has_status) for service in chosen_services(view, asked)]

    def _one(self, view: View, service: Service, asked: Asked, switches: Parts, has_status: bool) -> msgspec.Raw:
        parts = (*switches, service, *_behind(view, service))
        known = self._made.get(service.id)
        if known is None or not _are_same(known[0], parts):
            known = self._made[service.id] = parts, msgspec.json.encode(lasting_body(view, service, asked))
        if not has_status:
            return msgspec.Raw(known[1])
        return msgspec.Raw(b'%s,"ServiceStatus":%s}' % (known[1][:-1], msgspec.json.encode(service_status(view, service))))


def _are_same(one: Parts, other: Parts) -> bool:
    return len(one) == len(other) and all(mine is theirs for mine, theirs in zip(one, other, strict=True))


def _behind(view: View, service: Service) -> Iterator[object]:
    """Yield the records, other than the service itself, that its JSON depends on."""
    yield view.endpoints.get(service.id)
    yield view.rollouts.get(service.id)
    previous = service.previous
    digests: Sequence[str] = (service.spec, service.submitted.spec, *((previous.spec,) if previous is not None else ()))
    for digest in dict.fromkeys(digests):
        row = view.specs.get(digest)
        yield row
        if row is not None:
            yield from (view.networks.get(one.network) for one in row.spec.networks)
            yield from (view.secrets.get(ref.source) for ref in row.spec.container.secrets)
            yield from (view.configs.get(ref.source) for ref in row.spec.container.configs)
