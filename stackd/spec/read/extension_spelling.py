"""Finds the keys that are meant for `x-stackd`, but that Compose's rule for `x-` keys would hide: dotted ones and typos.

They are hazards and not errors, so that a stack which already runs with one keeps deploying.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Iterator

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.hazards import MISSPELT_EXTENSION, Hazard
from stackd.spec.nodes import Entry, Mapping, Node, plain, shortened
from stackd.spec.read import keys
from stackd.spec.yaml.value import EXTENSION

_MAX_DEPTH = 4
"""The depth of `services.web.deploy.KEY`."""

_MAX_VALUE_CHARACTERS = 200

_LIKENESS = 0.85
"""Two swapped letters are more alike than this, and `x-slack` is less."""

_WORDS = re.compile(r"x-stack(?:s|ed|[_-].+)?")
"""Names that are near misses only if they have stackd's keys."""

_KNOWN = keys.STACK_EXTENSION.known | keys.SERVICE_EXTENSION.known
_KNOWN -= {"defaults"}  # `x-stackd-defaults` is a natural name for the user's own section
_JOINED = re.compile(rf"{EXTENSION}([.:/_ -])(.+)", re.IGNORECASE)
_BARE = re.compile(r"(?!(?:true|false|null|yes|no|on|off|y|n)$)[a-z_/][\w./-]*", re.IGNORECASE)


def report_misspelt_extensions(node: Node, problems: Problems, path: tuple[str, ...] = ()) -> None:
    """Report the dotted and misspelt `x-stackd` keys in the section `path` of a stack file."""
    for parent, name, entry in _extension_entries(node, path):
        if not (correction := _correction(name, entry.value)):
            continue
        key = ".".join((*parent, name))
        message = f'the key "{shortened(name)}" has no effect: stackd reads only a mapping named {EXTENSION}'
        choices = (correction + _place(parent), "remove it")
        hazard = Hazard(code=MISSPELT_EXTENSION, subject=shortened(name), message=message, choices=choices, key=key)
        problems.warning(hazard.code, message, entry.key.position(), hazard.hint, subject=hazard.subject)
        problems.hazards.append(hazard)


def _extension_entries(node: Node, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], str, Entry]]:
    if not isinstance(node, Mapping) or len(path) >= _MAX_DEPTH:
        return
    names_objects = len(path) == 1  # a service or a volume may have any name
    for name, entry in node.entries.items():
        if names_objects or not name.startswith("x-"):
            yield from _extension_entries(entry.value, (*path, name))
        elif name != EXTENSION:
            yield path, name, entry


def _correction(name: str, value: Node) -> str:
    """Return what to write in place of an `x-` key, or "" if the key is the user's own."""
    joined = _JOINED.fullmatch(name)
    if joined and (joined[1] == "." or (joined[2].partition(".")[0] in _KNOWN and not value.is_anchored)):
        text = _flow(plain(value, as_written=True))
        if len(text) > _MAX_VALUE_CHARACTERS:
            return f"move its value to {joined[2]} under `{EXTENSION}:`"
        for part in reversed(joined[2].split(".")):
            text = f"{{{part}: {text}}}"
        return f"write `{EXTENSION}: {text}`"
    if value.is_anchored or not isinstance(value, Mapping):
        return ""
    if _WORDS.fullmatch(name) and _KNOWN.isdisjoint(value.entries):
        return ""
    is_near = difflib.SequenceMatcher(None, name[:80].lower(), EXTENSION).ratio() >= _LIKENESS
    return f"rename it to `{EXTENSION}`" if is_near else ""


def _place(parent: tuple[str, ...]) -> str:
    """Name the place for the key, if it is too deep."""
    return f" directly under {'.'.join(parent[:2])}" if len(parent) > 2 else ""


def _flow(value: object) -> str:
    """Format a value as YAML in one line."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_flow(name)}: {_flow(item)}" for name, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_flow, value)) + "]"
    if isinstance(value, str) and _BARE.fullmatch(value):
        return value
    return json.dumps(value)
