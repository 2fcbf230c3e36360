"""Maps plain keys to and from Docker's container JSON."""

from __future__ import annotations

from typing import Any

from stackd.spec.plain.key import Section
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.stack import TaskSpec


def docker_fields(task: TaskSpec, section: Section) -> dict[str, Any]:
    """Return the fields of one section of a create request, for the plain keys that a task sets."""
    return {
        key.docker.name: key.kind.to_json(value)
        for key in PLAIN_KEYS
        if key.docker.section is section and key.kind.is_set(value := key.value_in(task))
    }
