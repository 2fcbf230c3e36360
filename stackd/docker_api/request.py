"""Parsing of Docker API requests: query parameters, and lookup of objects by ID or name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TypeVar

from stackd.base.ids import NodeId
from stackd.base.numbers import UINT64_MAX, whole_number
from stackd.base.time import SECOND, Instant
from stackd.http.messages import HttpError

T = TypeVar("T")

_MOMENT = re.compile(r"(\d+)(?:\.(\d{1,9}))?")
_FRACTION = 9

_NO = ("", "0", "no", "false", "none")


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerApiRequest:
    """A Docker API request about the cluster. `path` is like ("services", "web"). `node` is the node that received it, and
    `leader` is the current leader. Without `sees_values`, values that often contain passwords are hidden.
    """

    path: tuple[str, ...]
    query: Mapping[str, str]
    node: NodeId = NodeId("")
    leader: NodeId = NodeId("")
    sees_values: bool = True

    def is_true(self, name: str) -> bool:
        """Return True if a boolean query parameter is set, parsing it as leniently as Docker Engine does."""
        return self.query.get(name, "").strip().lower() not in _NO

    def flag(self, name: str) -> bool:
        """Return a query parameter that must be exactly true or false. Raises HttpError(400)."""
        text = self.query.get(name, "false").lower()
        if text not in ("true", "false", "1", "0"):
            raise HttpError(400, f"invalid value for {name}: {text}")
        return text in ("true", "1")

    def number(self, name: str) -> int:
        """Return a query parameter as a non-negative integer. Raises HttpError(400)."""
        text = self.query.get(name, "")
        if (number := whole_number(text, most=UINT64_MAX)) is None:
            raise HttpError(400, f'invalid {name} "{text}": must be a number')
        return number

    def timestamp(self, name: str) -> Instant:
        """Parse a query parameter as Unix time with up to nine decimals, or return 0 if it is absent. Raises HttpError(400)."""
        text = self.query.get(name) or "0"
        if (found := _MOMENT.fullmatch(text)) is None or whole_number(found[1]) is None:
            raise HttpError(400, f'invalid {name} "{text}": must be a Unix timestamp in seconds')
        return Instant(int(found[1]) * SECOND + int((found[2] or "").ljust(_FRACTION, "0")))


def find_one(items: Iterable[T], reference: str, kind: str, id_of: Callable[[T], str], name_of: Callable[[T], str]) -> T:
    """Find an item by ID, then by name, then by ID prefix. Raises HttpError 404 if none matches, and 400 if several do."""
    present = list(items)
    tests: tuple[Callable[[T], bool], ...] = (
        lambda item: id_of(item) == reference,
        lambda item: name_of(item) == reference,
        lambda item: bool(reference) and id_of(item).startswith(reference),
    )
    for test in tests:
        if found := [item for item in present if test(item)]:
            if len(found) > 1:
                raise HttpError(400, f"{kind} {reference} is ambiguous ({len(found)} matches found)")
            return found[0]
    raise HttpError(404, f"{kind} {reference} not found")
