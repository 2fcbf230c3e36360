"""Extreme and odd values, and mutations that put them into JSON documents, records and bytes."""

from __future__ import annotations

import copy
import enum
import re
from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec

NUMBERS = (0, 1, -1, 3, 1001, 65535, 65536, 2**24, 2**31 - 1, 2**32, 2**63 - 1, 2**63, 2**64 - 1, -(2**63))
"""Integers that MessagePack can carry."""

DIGITS = (*map(str, NUMBERS), "00", "80800", "8" * 21, "8" * 4301, "²", "٣", "٨٠", "1e999", "0x10", "1_0", "1.5", " 1")
TEXTS = (
    *DIGITS,
    *("", " ", "\n", "\0", "\x1b[2J", "../A b", "/", "a;b", "a" * 40 + "!", "a" * 300, "é", "İ", "*", "=", ":", "%s", "{{"),
    *("2562047h", "1ns", "8191p", "0.0.0.0/0", "10.9.0.0/31", "10.9.0.1/32", "::/0", "fd00::/8", "fe80::1%eth0", "host"),
)
_OTHERS: tuple[Any, ...] = (None, True, 0.5, 1e308, 2**64, 10**400, [], {}, [None], {"a": {}}, [[]], "text")
_DIGIT_RUN = re.compile(r"\d+")


def odd_text(random: Random, text: str) -> str:
    """Return an odd string. It often keeps the form of `text` and replaces only a number in it."""
    runs = list(_DIGIT_RUN.finditer(text))
    if runs and random.random() < 0.7:
        run = random.choice(runs)
        return text[: run.start()] + random.choice(DIGITS) + text[run.end() :]
    return random.choice(("", "", text)) + random.choice(TEXTS)


def odd_json(random: Random, document: Any) -> Any:
    """Return a copy of a JSON document with one or two values replaced, mostly by values of the same type."""
    document = copy.deepcopy(document)
    for _ in range(random.choice((1, 1, 2))):
        parent, key = random.choice(list(_places(document)))
        match parent[key]:
            case str(text) if random.random() < 0.9:
                parent[key] = odd_text(random, text)
            case int() if random.random() < 0.9:
                parent[key] = random.choice(NUMBERS)
            case _:
                parent[key] = copy.deepcopy(random.choice(_OTHERS))
    return document


def _places(value: Any) -> Iterator[tuple[Any, Any]]:
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            yield value, key
            yield from _places(value[key])


def odd_record[T](random: Random, record: T) -> T:
    """Return a copy of a record or RPC message with one number or string replaced. All types stay valid."""
    return _replaced(random, record, random.choice(list(_leaves(record, ()))))  # type: ignore[no-any-return]


def _leaves(value: Any, path: tuple[Any, ...]) -> Iterator[tuple[Any, ...]]:
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _leaves(getattr(value, name), (*path, name))
    elif isinstance(value, tuple):
        for index, item in enumerate(value):
            yield from _leaves(item, (*path, index))
    elif isinstance(value, int | float | str) and not isinstance(value, bool | enum.Enum):
        yield path


def _replaced(random: Random, value: Any, path: tuple[Any, ...]) -> Any:
    if not path:
        if isinstance(value, float):
            return random.choice((-1.0, 1.0, float("nan"), float("inf")))
        return odd_text(random, value) if isinstance(value, str) else random.choice(NUMBERS)
    step, rest = path[0], path[1:]
    if isinstance(value, tuple):
        return (*value[:step], _replaced(random, value[step], rest), *value[step + 1 :])
    return msgspec.structs.replace(value, **{step: _replaced(random, getattr(value, step), rest)})


def odd_bytes(random: Random, data: bytes) -> bytes:
    """Return `data` with a few bytes changed, removed, repeated or replaced by an odd string."""
    for _ in range(random.randint(1, 3)):
        at = random.randrange(len(data) + 1)
        end = at + random.choice((0, 1, 1, 4, len(data)))
        piece = random.choice((b"", random.randbytes(1), data[at:end] * 2, random.choice(TEXTS).encode()))
        data = data[:at] + piece + data[end:]
    return data


def odd_source(random: Random, data: bytes) -> bytes:
    """Return a text file with damaged bytes or an odd number."""
    return odd_bytes(random, data) if random.random() < 0.5 else odd_text(random, data.decode()).encode()


def odd_syntax(random: Random, text: str) -> str:
    return odd_source(random, text.encode()).decode(errors="replace")
