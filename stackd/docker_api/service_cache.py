"""All services as JSON, each made anew only when something has changed that it is made of.

A client that waits for a service asks for them several times a second."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from stackd.docker_api.request import Asked
from stackd.docker_api.services import chosen_services, lasting_body, service_status
from stackd.engine.state.model import Service
from stackd.engine.state.view import View

_SPARE = 100
"""So many services that are gone may be remembered, and as many as there are."""

_QUESTIONS = 8
"""Different ones that are remembered."""

Parts = tuple[object, ...]
"""Records and switches. They are compared by identity: a record that changes is another one."""


class ServiceList:
    """What was made so far."""

    def __init__(self) -> None:
        self._made: dict[str, tuple[Parts, bytes]] = {}
        self._version = -1
        self._answers: dict[object, msgspec.Raw] = {}
        """Whole ones, as long as nothing at all changes."""

    def answer(self, view: View, asked: Asked) -> msgspec.Raw:
        """Those that are asked for. Raises HttpError."""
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
    """All but the service itself that its body is made of."""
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
