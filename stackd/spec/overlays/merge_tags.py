"""The `!reset` and `!override` tags, with which an override file removes or replaces a value instead of merging it.

    services: {web: {ports: !override ["81:80"], environment: {LEVEL: !reset null}}}

Without these tags, lists are concatenated and mappings are merged (`merge.py`). Tagged values are removed from the base
document before the merge, so the merge itself does not need to know about the tags.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from stackd.spec.document import Extension, ServiceDocument
from stackd.spec.extension.table import EXTENSION_KEYS, SECTIONS
from stackd.spec.nodes import Mapping, Node, Scalar
from stackd.spec.overlays.merge import field_default
from stackd.spec.stack import BackupSettings
from stackd.spec.stack.rehearsal import RehearsalSettings
from stackd.spec.yaml.value import EXTENSION

_FOLDED = frozenset({"env_file"})
"""Service keys that `!reset` cannot remove, because env files have already been merged into the environment."""

_RENAMED = {key.name: key.field for key in EXTENSION_KEYS if key.field != key.name and key.field}
"""The `x-stackd` keys whose fields have another name. A tag inside such a key resets all of it."""


def tagged_paths(node: Node) -> Iterator[tuple[tuple[str, ...], Scalar]]:
    """Yield the path and key of every value under `node` that is tagged `!reset` or `!override`."""
    if isinstance(node, Mapping):
        for name, key in node.marked.items():
            yield (name,), key
        for name, entry in node.entries.items():
            if name not in node.marked:
                for path, key in tagged_paths(entry.value):
                    yield (name, *path), key


def remove_path[T](document: T, path: tuple[str, ...]) -> T:
    """Return a copy of a parsed stack, or a section of one, without the value at the key path `path`, as the `!reset` tag asks.
    Raises KeyError if that key cannot be reset.
    """
    value: Any = document
    name, rest = path[0], path[1:]
    if isinstance(value, dict):
        others = {key: item for key, item in value.items() if key != name}
        return {**value, name: remove_path(value[name], rest)} if rest and name in value else others  # type: ignore[return-value]
    if not isinstance(value, msgspec.Struct):
        return document  # nothing to remove here
    if isinstance(value, Extension) and name in SECTIONS:
        if rest:
            return remove_path(document, rest)
        absent = {key.field: key.kind.absent for key in EXTENSION_KEYS if key.section == name}
        return replace(value, **absent)  # type: ignore[return-value]
    name, rest = _field(value, name, rest)
    unmarked = remove_path(getattr(value, name), rest) if rest else field_default(type(value), name)
    return replace(value, **{name: unmarked})  # type: ignore[return-value]


def _field(record: Any, name: str, rest: tuple[str, ...]) -> tuple[str, tuple[str, ...]]:
    """Translate the stack file key `name` to the attribute of the parsed section `record` that stores it. Return the attribute
    name and the key path to follow inside it. Raises KeyError if the key cannot be reset.
    """
    if isinstance(record, Extension) and name in _RENAMED:
        return _RENAMED[name], ()
    if isinstance(record, BackupSettings) and name == "hold":
        return "stops", ()
    if isinstance(record, RehearsalSettings) and name == "timeout":
        return "timeout_ns", ()
    if name == EXTENSION:
        name = "extension"
    elif name.startswith("x-"):
        name, rest = "extras", (name, *rest)
    if name not in record.__struct_fields__ or (isinstance(record, ServiceDocument) and name in _FOLDED):
        raise KeyError(name)
    return name, rest
