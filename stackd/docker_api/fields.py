"""What all objects of the API have in common."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from stackd.base.records import Pairs
from stackd.base.time import SECOND, Instant
from stackd.spec.docker.body import NAMESPACE_LABEL, Body

NEVER = "0001-01-01T00:00:00Z"
"""How Go writes that a time isn't set."""


def time_text(at: Instant) -> str:
    """An instant with all of its nanoseconds."""
    if not at:
        return NEVER
    seconds, rest = divmod(at, SECOND)
    moment = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{moment}.{rest:09d}".rstrip("0").rstrip(".") + "Z"


def heading(item: str, version: int, created_at: Instant, updated_at: Instant) -> Body:
    """The fields with which every object of a swarm begins."""
    return {
        "ID": item,
        "Version": {"Index": version},
        "CreatedAt": time_text(created_at),
        "UpdatedAt": time_text(updated_at),
    }


def with_stack(labels: Pairs, stack: str) -> dict[str, str]:
    """The labels of something that belongs to a stack: by one of them Docker's command knows it."""
    return {**dict(labels), NAMESPACE_LABEL: stack} if stack else dict(labels)


def has_label(labels: dict[str, str], wanted: str) -> bool:
    """Whether the labels have `KEY` or `KEY=VALUE`."""
    key, equals, value = wanted.partition("=")
    return key in labels and (not equals or labels[key] == value)


def has_any(values: Iterable[str], wanted: str) -> bool:
    """Whether one of the values begins so."""
    return any(value.startswith(wanted) for value in values)
