"""Finds the keys of a stack whose value comes from an unset variable, an ambiguous line of an env file, or
another hazard.

Only what reaches the stack counts: not a value that a later file replaces, an inactive service or an ignored key.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import StackDocument
from stackd.spec.env.interpolate import UNSET
from stackd.spec.hazards import Hazard
from stackd.spec.names import file_object_name, name_of, network_name
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence

_NAMED_ITEMS = ("environment", "labels", "args", "annotations", "sysctls")
"""The lists of NAME=VALUE, which are the short syntax for a mapping."""

_REPLACED_LISTS = ("command", "entrypoint", "test")
"""The lists that an override file replaces. It adds to the others."""

_Found = dict[str, list[Hazard]]


def value_hazards(
    stack: str, document: StackDocument, sources: SourceMap, problems: Problems, *, builds: bool
) -> tuple[Hazard, ...]:
    """Return the hazards of a loaded stack's values, one for each key. `builds` is True if its images are going to be built."""
    warnings = problems.warnings()
    hints = {warning.subject: warning.hint for warning in warnings if warning.code == UNSET}
    if not (hints or problems.assigned_hazards or problems.hazards):
        return ()
    unused = [service.path for service in document.inactive_services]
    unused += [warning.key for warning in warnings if warning.code == "spec.key.ignored" and not warning.key.endswith(".build")]
    if not builds:
        unused += [f"services.{name}.build" for name in document.services]
    hazards: dict[tuple[str, str, str], Hazard] = {}
    of_keys = ((hazard.key, [hazard]) for hazard in problems.hazards)
    for key, found in (*_in_stack_files(sources).items(), *_in_env_files(document, problems), *of_keys):
        if any(_is_within(key, path) for path in unused):
            continue
        for hazard in found:
            hazard = replace(hazard, key=key)
            earlier = hazards.get(hazard.identity, hazard)
            items = _object_names(stack, document, key) or (*earlier.items, *hazard.items)
            hazard = replace(hazard, items=tuple(dict.fromkeys(items)))
            if not hazard.choices:  # the warning has the advice that fits this stack's files
                hazard = replace(hazard, choices=tuple((hints.get(hazard.subject) or "set it").split("; ")))
            hazards[hazard.identity] = hazard
    return tuple(hazards.values())


def _object_names(stack: str, document: StackDocument, key: str) -> list[str]:
    """Return the full name of the network, volume, config or secret that a key belongs to, if any."""
    section = key.partition(".")[0]
    full_name = {"networks": network_name, "volumes": name_of, "configs": file_object_name, "secrets": file_object_name}
    if section not in full_name:
        return []
    objects = getattr(document, section).items()
    return [full_name[section](stack, name, item) for name, item in objects if _is_within(key, f"{section}.{name}")]


def _in_env_files(document: StackDocument, problems: Problems) -> Iterator[tuple[str, tuple[Hazard, ...]]]:
    for service in document.services.values():
        for name, value in service.environment.items():
            if value is not None and (found := problems.assigned_hazards.get((name, value))):
                yield f"services.{service.name}.environment.{name}", found


def _in_stack_files(sources: SourceMap) -> _Found:
    found: _Found = {}
    for key, node in sources.layers():
        _collect(node, key, found)
    return found


def _collect(node: Node, key: str, found: _Found) -> None:
    """Add the hazards below `node` to `found`, and drop those of earlier files whose values it replaces."""
    match node:
        case Scalar():
            found.pop(key, None)
            if node.hazards:
                words = _interpolated_words(node) if key.endswith((".command", ".entrypoint")) else ()
                found[key] = [replace(hazard, items=words) for hazard in node.hazards]
        case Mapping():
            for name in node.marked:
                for replaced in [path for path in found if _is_within(path, _child(key, name))]:
                    del found[replaced]
            for name, entry in node.entries.items():
                if name == "x-stackd" or not _is_anchor_section(key, name):
                    _collect(entry.value, _child(key, name), found)
        case Sequence():
            _collect_items(node, key, found)


def _collect_items(items: Sequence, key: str, found: _Found) -> None:
    last = key.rpartition(".")[2]
    if last in _REPLACED_LISTS:
        found.pop(key, None)
    for item in items.items:
        if last in _NAMED_ITEMS and isinstance(item, Scalar):
            _collect(item, _child(key, str(item.value).partition("=")[0]), found)
        elif hazards := list(_hazards_below(item)):
            found.setdefault(key, []).extend(replace(hazard, items=_names_of(item)) for hazard in hazards)


def _names_of(item: Node) -> tuple[str, ...]:
    """Return the text of a list's item, or its target if it has the long syntax."""
    if isinstance(item, Mapping) and "target" in item.entries:
        item = item.entries["target"].value
    return (str(item.value),) if isinstance(item, Scalar) else ()


def _interpolated_words(command: Scalar) -> tuple[str, ...]:
    try:
        written = shlex.split(command.written)
        return tuple(word for word in shlex.split(str(command.value)) if word not in written)
    except ValueError:  # a variable brings a quote, or a later file replaces the command
        return ()


def _hazards_below(node: Node) -> Iterator[Hazard]:
    match node:
        case Scalar():
            yield from node.hazards
        case Mapping():
            for entry in node.entries.values():
                yield from _hazards_below(entry.value)
        case Sequence():
            for item in node.items:
                yield from _hazards_below(item)


def _is_anchor_section(key: str, name: str) -> bool:
    """Return True for an `x-` section at the top or in a service, which matters only where an alias uses it."""
    return name.startswith("x-") and (not key or (key.startswith("services.") and key.count(".") == 1))


def _child(key: str, name: str) -> str:
    return f"{key}.{name}" if key else name


def _is_within(key: str, path: str) -> bool:
    return key == path or key.startswith(f"{path}.")
