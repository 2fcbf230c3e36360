"""What a client asks for: the path behind the version, the query with its filters, and the item that a word names."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Instant
from stackd.http.messages import HttpError

T = TypeVar("T")

_MOMENT = re.compile(r"(\d+)(?:\.(\d{1,9}))?")
_FRACTION = 9

_NO = ("", "0", "no", "false", "none")


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    """A request about the cluster. `path` is ("services", "web"); `node` is the one that was asked, `leader` the manager that
    leads. Without `sees_values` nothing that is often a password is shown."""

    path: tuple[str, ...]
    query: Mapping[str, str]
    node: NodeId = NodeId("")
    leader: NodeId = NodeId("")
    sees_values: bool = True

    def says(self, name: str) -> bool:
        """Whether a parameter says yes."""
        return self.query.get(name, "").strip().lower() not in _NO

    def flag(self, name: str) -> bool:
        """The same for one that has to be true or false. Raises HttpError(400)."""
        text = self.query.get(name, "false").lower()
        if text not in ("true", "false", "1", "0"):
            raise HttpError(400, f"invalid value for {name}: {text}")
        return text in ("true", "1")

    def number(self, name: str) -> int:
        """Raises HttpError(400)."""
        text = self.query.get(name, "")
        if not text.isdigit():
            raise HttpError(400, f'invalid {name} "{text}": it has to be a number')
        return int(text)

    def moment(self, name: str) -> Instant:
        """Seconds since 1970, with up to nine digits behind the point; 0 if it isn't asked for. Raises HttpError(400)."""
        text = self.query.get(name) or "0"
        if (found := _MOMENT.fullmatch(text)) is None:
            raise HttpError(400, f'invalid {name} "{text}": it is a number of seconds since 1970')
        return Instant(int(found[1]) * SECOND + int((found[2] or "").ljust(_FRACTION, "0")))


class Filters:
    """The values of each filter: one of them has to fit, and so has each filter."""

    def __init__(self, asked: Asked, *known: str) -> None:
        """`known` are those that this kind of item has. Raises HttpError(400)."""
        told = _read(asked.query.get("filters") or "{}")
        for name in told:
            if name not in known:
                raise HttpError(400, f"invalid filter '{name}'")
        self._values = {name: values for name, values in told.items() if values}

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def values(self, name: str) -> Sequence[str]:
        return self._values.get(name, ())

    def fit(self, name: str, test: Callable[[str], bool]) -> bool:
        """Whether there is no such filter, or one of its values passes the test."""
        return name not in self._values or any(test(value) for value in self._values[name])


def _read(text: str) -> dict[str, Sequence[str]]:
    """Docker's command writes a set as {"web": true}, its libraries write lists."""
    try:
        told = msgspec.json.decode(text, type=dict[str, dict[str, bool] | list[str]])
    except msgspec.MsgspecError as error:
        raise HttpError(400, f"invalid filters: {error}") from error
    return {
        name: [key for key, on in values.items() if on] if isinstance(values, dict) else values for name, values in told.items()
    }


def the_one(items: Iterable[T], word: str, kind: str, id_of: Callable[[T], str], name_of: Callable[[T], str]) -> T:
    """The item that the word names: by its id, else its name, else the beginning of its id. Raises HttpError: 404, or 400 if
    there are several."""
    present = list(items)
    tests: tuple[Callable[[T], bool], ...] = (
        lambda item: id_of(item) == word,
        lambda item: name_of(item) == word,
        lambda item: bool(word) and id_of(item).startswith(word),
    )
    for test in tests:
        if found := [item for item in present if test(item)]:
            if len(found) > 1:
                raise HttpError(400, f"{kind} {word} is ambiguous ({len(found)} matches found)")
            return found[0]
    raise HttpError(404, f"{kind} {word} not found")
