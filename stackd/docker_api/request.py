"""Parsing of Docker API requests: query parameters, filters, and lookup of objects by ID or name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec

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


class Filters:
    """The `filters` parameter of a Docker API list request. An object must match every filter, and matches a filter if it
    matches any of its values.
    """

    def __init__(self, request: DockerApiRequest, *known: str) -> None:
        """Parse the request's filters. `known` lists the valid filter names. Raises HttpError(400)."""
        decoded = _decode_filters(request.query.get("filters") or "{}")
        for name in decoded:
            if name not in known:
                raise HttpError(400, f"invalid filter '{name}'")
        self._values = {name: values for name, values in decoded.items() if values}

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def values(self, name: str) -> Sequence[str]:
        return self._values.get(name, ())

    def matches(self, name: str, test: Callable[[str], bool]) -> bool:
        """Return True if the filter is absent, or any of its values passes `test`."""
        return name not in self._values or any(test(value) for value in self._values[name])


def _decode_filters(text: str) -> dict[str, Sequence[str]]:
    """Decode the `filters` parameter. The Docker CLI encodes values as {"web": true}, and Docker's libraries as lists."""
    try:
        decoded = msgspec.json.decode(text, type=dict[str, dict[str, bool] | list[str]])
    except (msgspec.MsgspecError, UnicodeError) as error:
        raise HttpError(400, f"invalid filters: {error}") from error
    return {
        name: [key for key, on in values.items() if on] if isinstance(values, dict) else values
        for name, values in decoded.items()
    }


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
