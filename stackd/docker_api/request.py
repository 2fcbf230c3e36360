"""Parsing of Docker API requests: query parameters, and lookup of objects by ID or name."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

import msgspec

from stackd.base.ids import NodeId
from stackd.base.numbers import UINT64_MAX, whole_number
from stackd.base.time import SECOND, Instant
from stackd.engine.state.model import Row
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body

_MOMENT = re.compile(r"(\d+)(?:\.(\d{1,9}))?")
_FRACTION = 9

_NO = ("", "0", "no", "false", "none")


Contain = Callable[[Row, Callable[[], bytes], Callable[[str], bytes]], bytes]
"""Function that encodes one record of a list as JSON, and keeps an exception from failing the whole list.

Its second argument encodes the record. If that raises, the error is recorded, and the third argument builds a placeholder from
the error's description.
"""

ERROR_LABEL = "stackd.error"
"""Label that describes why a list shows only a placeholder for an object."""


def _uncontained(row: Row, encode: Callable[[], bytes], instead: Callable[[str], bytes]) -> bytes:
    return encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerApiRequest:
    """A Docker API request about the cluster. `path` is like ("services", "web"). `node` is the node that received it, and
    `leader` is the current leader. Without `sees_values`, values that often contain passwords are hidden. `contain` keeps an
    internal error in one item from failing a whole list.
    """

    path: tuple[str, ...]
    query: Mapping[str, str]
    node: NodeId = NodeId("")
    leader: NodeId = NodeId("")
    sees_values: bool = True
    contain: Contain = _uncontained

    @property
    def is_from_docker_client(self) -> bool:
        """Return True if a node relayed this request from a Docker client.

        Return False if it comes from `stackd service update`, which uses stackd's own form of the JSON.
        """
        return bool(self.node)

    def list_item(self, row: Row, build: Callable[[], Body], placeholder: Callable[[dict[str, str]], Body]) -> msgspec.Raw:
        """Return the encoded JSON of one item of a list, or else its `placeholder`, which gets a label with the error."""
        encode = msgspec.json.encode
        return msgspec.Raw(self.contain(row, lambda: encode(build()), lambda error: encode(placeholder({ERROR_LABEL: error}))))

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

    def version(self, kind: str) -> int:
        """Return the version of the object that the client has read. Raises HttpError(400)."""
        text = self.query.get("version", "")
        if (number := whole_number(text, most=UINT64_MAX)) is None:
            raise HttpError(400, f"invalid {kind} version '{text}': must be a number")
        return number

    def timestamp(self, name: str) -> Instant:
        """Parse a query parameter as Unix time with up to nine decimals, or return 0 if it is absent. Raises HttpError(400)."""
        text = self.query.get(name) or "0"
        if (found := _MOMENT.fullmatch(text)) is None or whole_number(found[1]) is None:
            raise HttpError(400, f'invalid {name} "{text}": must be a Unix timestamp in seconds')
        return Instant(int(found[1]) * SECOND + int((found[2] or "").ljust(_FRACTION, "0")))


def find_one[T](items: Iterable[T], reference: str, kind: str, id_of: Callable[[T], str], name_of: Callable[[T], str]) -> T:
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
