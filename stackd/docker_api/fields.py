"""Helpers for the fields that all Docker API objects share: IDs, versions, times and labels."""

from __future__ import annotations

from datetime import UTC, datetime

from stackd.base.records import Pairs
from stackd.base.time import SECOND, Instant
from stackd.spec.docker.body import NAMESPACE_LABEL, Body

ZERO_TIME = "0001-01-01T00:00:00Z"
"""Go's zero time, which means that a time isn't set."""


def format_time(at: Instant) -> str:
    """Format an instant as RFC 3339 with nanosecond precision."""
    if not at:
        return ZERO_TIME
    seconds, rest = divmod(at, SECOND)
    moment = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{moment}.{rest:09d}".rstrip("0").rstrip(".") + "Z"


def common_fields(item: str, version: int, created_at: Instant, updated_at: Instant) -> Body:
    """Return the ID, version and timestamp fields that every Swarm object has."""
    return {
        "ID": item,
        "Version": {"Index": version},
        "CreatedAt": format_time(created_at),
        "UpdatedAt": format_time(updated_at),
    }


def with_stack(labels: Pairs, stack: str) -> dict[str, str]:
    """Return `labels` plus the namespace label by which the Docker CLI identifies an object's stack."""
    return {**dict(labels), NAMESPACE_LABEL: stack} if stack else dict(labels)
