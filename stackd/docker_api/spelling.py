"""The spelling of a service spec: the ways in which a Docker client's JSON differs from stackd's own JSON for the same service.

Tools such as Ansible compare what they sent with what they read, so `{}` for an absent object or `/a` for `a` counts as a
change. The spelling is stored with the service and applied to each response. Each difference applies only where stackd's JSON
still has the value that it replaces, so it can't hide a later change or reveal a redacted value.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import msgspec
from msgspec import UNSET

from stackd.spec.docker.body import Body

Path = tuple[str | int, ...]


class Difference(msgspec.Struct, frozen=True):
    """One difference between a Docker client's JSON for a service and stackd's: at `path`, the client `sent` one value and
    stackd has `own`. UNSET means that the field is absent.
    """

    path: Path = msgspec.field(name="p")
    own: Any = msgspec.field(name="o", default=UNSET)
    sent: Any = msgspec.field(name="s", default=UNSET)


def spelling_of(own: Body, sent: Body) -> bytes:
    """Return the encoded differences between stackd's JSON for a service and the normalized JSON that a client sent."""
    found = list(_differences((), own, sent))
    return msgspec.json.encode(found) if found else b""


def _differences(path: Path, own: Any, sent: Any) -> Iterator[Difference]:
    if own == sent:
        return
    if isinstance(own, dict) and isinstance(sent, dict):
        for name in {**own, **sent}:
            yield from _differences((*path, name), own.get(name, UNSET), sent.get(name, UNSET))
    elif isinstance(own, list) and isinstance(sent, list) and len(own) == len(sent):
        pairs = enumerate(zip(own, sent, strict=True))  # whole items, because another item may later take this position
        yield from (Difference((*path, place), mine, theirs) for place, (mine, theirs) in pairs if mine != theirs)
    else:
        yield Difference(path, own, sent)


def respell(own: Body, spelling: bytes) -> Body:
    """Return stackd's JSON for a service spec, rewritten to use the equivalent forms that the Docker client originally sent,
    such as `{}` for an omitted object. `own` is not modified.
    """
    for difference in _decode(spelling) if spelling else ():
        own = _apply(own, difference.path, difference)
    return own


@lru_cache(maxsize=64)
def _decode(spelling: bytes) -> tuple[Difference, ...]:
    return msgspec.json.decode(spelling, type=tuple[Difference, ...])


def _apply(value: Any, path: Path, difference: Difference) -> Any:
    if not path:
        return difference.sent if value == difference.own else value
    step = path[0]
    if isinstance(value, list) and isinstance(step, int) and step < len(value):
        return [*value[:step], _apply(value[step], path[1:], difference), *value[step + 1 :]]
    if isinstance(value, dict) and isinstance(step, str):
        changed = {**value, step: _apply(value.get(step, UNSET), path[1:], difference)}
        return {name: item for name, item in changed.items() if item is not UNSET}
    return value
