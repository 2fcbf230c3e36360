"""Helpers for building Docker API request bodies as plain data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

Body = dict[str, Any]

NAMESPACE_LABEL = "com.docker.stack.namespace"
"""Label that holds the stack name, set on every object of a stack."""

IMAGE_LABEL = "com.docker.stack.image"
"""Label that holds a service's image as written in the stack file."""


def omit_empty(**fields: Any) -> Body:
    """Return the non-empty fields. The API treats a missing field as empty.

    An empty dict is kept, because the API distinguishes it from a missing object. Pass None to omit it.
    """
    return {name: value for name, value in fields.items() if value is not None and value not in ("", 0, [], ())}


def labels(stack: str, own: Mapping[str, str]) -> Body:
    return {**own, NAMESPACE_LABEL: stack}
