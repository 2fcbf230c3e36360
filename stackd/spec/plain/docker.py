"""Maps plain keys to and from Docker's container JSON."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from stackd.spec.plain.key import PlainKey, Section
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.stack import TaskSpec

Json = Mapping[str, Any]


def docker_fields(task: TaskSpec, section: Section) -> dict[str, Any]:
    """Return the fields of one section of a create request, for the plain keys that a task sets."""
    return {
        key.docker.name: key.kind.to_json(value)
        for key in PLAIN_KEYS
        if key.docker.section is section and key.kind.is_set(value := key.value_in(task))
    }


def file_keys(present: Json, section: Section, image: Json) -> dict[str, Any]:
    """Return the plain keys that reproduce one section of a container, without defaults. `image` is its image's `Config`."""
    return {
        key.name: key.kind.to_file(value)
        for key in PLAIN_KEYS
        if key.docker.section is section
        and key.kind.is_set(value := present.get(key.docker.name))
        and value != _default(key, image)
    }


def differing_keys(wanted: Json, present: Json, section: Section, image: Json) -> Iterator[str]:
    """Yield the plain keys whose effective values differ between one section of a create request and that of a container."""
    for key in PLAIN_KEYS:
        is_compared = key.docker.section is section and (key.docker.name in wanted or not key.docker.varies)
        if is_compared and _effective(key, wanted, image) != _effective(key, present, image):
            yield key.name


def _effective(key: PlainKey, fields: Json, image: Json) -> object:
    """Return a field's value for comparing: lists have no order, and all of Docker's empty values are None."""
    value = fields.get(key.docker.name) or _default(key, image) or None
    return set(value) if isinstance(value, list) else value


def _default(key: PlainKey, image: Json) -> object:
    return image.get(key.docker.name) if key.docker.from_image else key.docker.default
