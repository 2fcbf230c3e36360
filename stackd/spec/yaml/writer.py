"""Serializes plain data as YAML.

A string is quoted if any YAML parser, 1.1 or 1.2, could read it as another type. Quoted strings use JSON syntax, which is valid
YAML.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator, Mapping, Sequence

_PLAIN = re.compile(r"[A-Za-z0-9_./~-](?:[A-Za-z0-9_./~$@=+,;()<>^%*|?!&'\" :#-]*[A-Za-z0-9_./~$@=+,;()<>^%*|?!&'\"-])?")
_SPECIAL_START = re.compile(r"- |-$|---|~$|\.\.\.")
_WORDS = frozenset({"null", "true", "false", "yes", "no", "on", "off", "y", "n"})
_LIKE_A_NUMBER = re.compile(r"[-+.]?[0-9][0-9_.,:eExXoObBa-fA-F+-]*([tT ][0-9].*)?|[-+]?\.(inf|nan)", re.IGNORECASE)
_UNPRINTABLE = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ud800-\udfff]")

LONGEST_KEY = 1000
"""Maximum length of an implicit key. Longer keys need the `?` indicator (YAML 1.2 section 7.4 allows 1024)."""


def yaml_text(value: object) -> str:
    """Serialize mappings, lists and scalars as block-style YAML, with a trailing newline."""
    return "".join(f"{line}\n" for line in _lines(value))


def _lines(value: object) -> Iterator[str]:
    if isinstance(value, Mapping) and value:
        for key, item in value.items():
            yield from _entry(scalar_text(key), item)
    elif isinstance(value, Sequence) and not isinstance(value, str) and value:
        for item in value:
            inner = list(_lines(item))
            yield f"- {inner[0]}"
            yield from (f"  {line}" for line in inner[1:])
    else:
        yield scalar_text(value)


def _entry(key: str, value: object) -> Iterator[str]:
    if len(key) > LONGEST_KEY:
        yield f"? {key}"
        key = ""
    key += ":"
    if isinstance(value, Mapping | Sequence) and not isinstance(value, str) and value:
        yield key
        yield from (f"  {line}" for line in _lines(value))
    else:
        yield f"{key} {scalar_text(value)}"


def scalar_text(value: object) -> str:
    """Serialize a scalar or an empty collection on one line."""
    match value:
        case None:
            return "null"
        case bool():
            return "true" if value else "false"
        case int():
            return str(value)
        case float():
            return _float(value)
        case str():
            return _text(value)
        case Mapping():
            return "{}"
        case _:
            return "[]"


def _float(value: float) -> str:
    if math.isnan(value):
        return ".nan"
    return repr(value) if math.isfinite(value) else ".inf" if value > 0 else "-.inf"


def _text(text: str) -> str:
    is_plain = (
        _PLAIN.fullmatch(text)
        and not _SPECIAL_START.match(text)
        and ": " not in text
        and " #" not in text
        and text.lower() not in _WORDS
        and not _LIKE_A_NUMBER.fullmatch(text)
    )
    return text if is_plain else quoted_text(text)


def quoted_text(text: str) -> str:
    """Return `text` as a double-quoted string that is valid anywhere in YAML."""
    written = json.dumps(text, ensure_ascii=False)
    return _UNPRINTABLE.sub(lambda found: f"\\u{ord(found[0]):04x}", written)
