"""Compares two specs, and describes the differences with stack file keys and units. Does no I/O.

Specs have fields such as `container.stop_grace_ns`, but the user wrote `stop_grace_period: 10s`.
"""

from __future__ import annotations

import functools
import typing
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from stackd.base.formatting import format_binary_size, format_short_duration
from stackd.base.levels import without_notes
from stackd.base.numbers import whole_number
from stackd.base.records import Pairs
from stackd.spec.env.commit_id import without_commit
from stackd.spec.extension.table import STORED_FIELDS
from stackd.spec.plain.table import PLAIN_KEYS
from stackd.spec.stack import ServiceSettings, TaskSpec
from stackd.spec.stack.image_pin import NO_PIN, pin_of

_SECTIONS = {
    "mode": "deploy.mode",
    "replicas": "deploy.replicas",
    "update": "deploy.update_config",
    "rollback": "deploy.rollback_config",
    "labels": "deploy.labels",
    "restart": "deploy.restart_policy",
    "limits": "deploy.resources.limits",
    "reservations": "deploy.resources.reservations",
    "placement": "deploy.placement",
    "canary.waits": "x-stackd.update.canary.then",
    "unlimited_pids": "deploy.resources.limits.pids",
    "exposed_ports": "expose",
    "network_of": "network_mode",
    "limits.memory_swap_bytes": "memswap_limit",
    "container.device_requests": "gpus",
    "container.env": "environment",
    "container.mounts": "volumes",
    "container.stop_grace_ns": "stop_grace_period",
    "container.hosts": "extra_hosts",
    "container.security_options": "security_opt",
    "container.credentials": "credential_spec",
    **{key.path: key.name for key in PLAIN_KEYS},
    **{stored.field: stored.shown_as or f"x-stackd.{key.path}" for key, stored in STORED_FIELDS},
}
"""Maps spec fields to stack file keys. The other fields of `container` have the same name in both."""

_IMAGE_PIN_FIELDS = ("container.digest", "container.local_ids")

MAX_SUMMARY_FIELDS = 4
MAX_SUMMARY_VALUE_LENGTH = 160
"""Maximum combined length of the old and new value in the summary of a service change. Longer values are omitted."""

_LEAVES = {"nano_cpus": "cpus", "memory_bytes": "memory"}


def file_key(field: str) -> str:
    """Translate the path of an internal service spec field to the key that users write in a stack file, for example
    "update.delay_ns" to "deploy.update_config.delay".
    """
    for length in range(field.count(".") + 1, 0, -1):
        parts = field.split(".")
        head, rest = ".".join(parts[:length]), parts[length:]
        if head in _SECTIONS:
            return ".".join((_SECTIONS[head], *map(leaf_key, rest)))
    return ".".join(map(leaf_key, field.removeprefix("container.").split(".")))


@functools.cache
def all_file_keys() -> frozenset[str]:
    """Return every key under which a change of a service can be reported."""
    return frozenset(file_key(field) for kind in (TaskSpec, ServiceSettings) for field in _field_paths(kind))


def _field_paths(kind: Any) -> Iterator[str]:
    for name, declared in _fields_of(kind).items():
        options = () if typing.get_origin(declared) is tuple else (declared, *typing.get_args(declared))
        inner = [f"{name}.{path}" for option in options for path in _field_paths(option)]
        yield from inner or (name,)


def leaf_key(name: str) -> str:
    """Translate the name of one spec field, which may end in its unit, to its key in a stack file."""
    return _LEAVES.get(name, name.removesuffix("_ns"))


def summarize_changes(changes: Sequence[tuple[str, str, str]]) -> str:
    """Summarize the changed fields of a service spec in one short line.

    List values are omitted, because the line is stored and lists such as the environment and command often contain secrets.
    """
    parts = [_format_summary_item(*change) for change in changes[:MAX_SUMMARY_FIELDS]]
    more = len(changes) - len(parts)
    return ", ".join((*parts, f"{more} more") if more else parts)


def _format_summary_item(field: str, before: str, after: str) -> str:
    key, old_text, new_text = summarize_change(field, before, after)
    return f"{key}: {old_text} -> {new_text}" if old_text or new_text else key


def summarize_change(field: str, before: str, after: str) -> tuple[str, str, str]:
    """Describe one changed field of a service spec as (stack file key, old value, new value). Both values are "" if they are
    long, or are lists, commands or logging options, which may contain secrets.
    """
    is_private = field.startswith("log.options.") or field == "backup.before"
    if is_private or any(isinstance(_value(text), list | dict) for text in (before, after)):
        return file_key(field), "", ""
    old_text, new_text = format_change(field, before, after)
    return (
        (file_key(field), old_text, new_text)
        if len(old_text) + len(new_text) <= MAX_SUMMARY_VALUE_LENGTH
        else (file_key(field), "", "")
    )


def format_change(field: str, before: str, after: str) -> tuple[str, str]:
    """Format the old and new value of a changed service spec field as a user would write them in a stack file, such as `10s`.
    For two lists, only the differing elements are shown.
    """
    old = _value(before)
    new = _value(after)
    _, is_text = declared_field(field)
    if not is_text and isinstance(old, list) and isinstance(new, list):
        removed = Counter(map(format_item, old)) - Counter(map(format_item, new))
        added = Counter(map(format_item, new)) - Counter(map(format_item, old))
        if removed or added:
            return ", ".join(removed.elements()) or "(nothing)", ", ".join(added.elements()) or "(nothing)"
    return format_value(field, before), format_value(field, after)


def _value(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def format_item(value: Any) -> str:
    """Format one element of a list in a service spec for a diff: a string as is, a config or secret by name and digest, a port
    or mount in short syntax, and anything else as JSON.
    """
    if isinstance(value, str):
        return value
    if isinstance(value, dict) and "digest" in value:
        content = f" ({value['digest'][:8]})" if value["digest"] else ""
        return f"{value.get('variable') or value['source']}{content}"
    if isinstance(value, dict) and "network" in value:
        details = ", ".join((*value["aliases"], *value["addresses"], *map("=".join, value["driver_options"].items())))
        return f"{value['network']} ({details})" if details else str(value["network"])
    if isinstance(value, dict) and "published" in value:
        return f"{value['published']}:{value['target']}/{value['protocol']}"
    if isinstance(value, dict) and "target" in value:
        return f"{value.get('source', '')}:{value['target']}"
    return msgspec.json.encode(value).decode()


def format_value(field: str, text: str) -> str:
    """Format the value of a spec field in the unit that a stack file uses for it."""
    if not text or (field, text) == ("ready_port", "0"):
        return "(unset)"
    if field == "canary":
        return "on"
    if field == "canary.waits":
        return "wait" if text == "true" else "continue"
    if field == "unlimited_pids":
        return "-1" if text == "true" else "(unset)"
    number = whole_number(text)
    if number is None:
        return text
    if field.endswith("_ns"):
        return format_short_duration(number / 1e9)
    if field.endswith("nano_cpus"):
        return f"{number / 1e9:g}"
    if field.endswith(("memory_bytes", "memory_swap_bytes", "mirror_bytes")):
        return format_binary_size(number) or "0"
    return text


def as_json(value: Any) -> Any:
    """Convert msgspec records and their mapping fields to JSON objects for display. Both are stored as arrays, which are hard
    to read.
    """
    if isinstance(value, msgspec.Struct):
        return {name: as_json(field) for name, field in _fields(value).items()}
    if isinstance(value, tuple):
        return [as_json(one) for one in value]
    return value


def _fields(record: msgspec.Struct) -> dict[str, Any]:
    """Return a record's fields by name, with its mapping fields converted to dictionaries."""
    fields = msgspec.structs.asdict(record)
    return fields | {name: dict(fields[name]) for name in _mappings(type(record))}


@functools.cache
def _mappings(kind: type[msgspec.Struct]) -> frozenset[str]:
    """Return the names of a struct's fields that store a mapping as a tuple of key-value pairs. This looks at the declared
    types, so it also works for empty fields.
    """
    return frozenset(field.name for field in msgspec.structs.fields(kind) if field.type == Pairs)


def changed_fields(before: msgspec.Struct | None, after: msgspec.Struct | None) -> list[tuple[str, str, str]]:
    """Compare two specs field by field, and return the differences as (dotted field path, before, after) strings. Secret data
    is never included.

    A changed image digest or ID is reported as one change of the image, unless the image name changed too.
    """
    if isinstance(before, TaskSpec) and isinstance(after, TaskSpec):
        before, after = _without_incidental_commits(before, after)
    before, after = (without_notes(side) if isinstance(side, ServiceSettings) else side for side in (before, after))
    found = _differences("", before or {}, after or {})
    pins = [change for change in found if change[0].startswith(_IMAGE_PIN_FIELDS)]
    if not pins:
        return found
    others = [change for change in found if change not in pins]
    if any(field == "container.image" for field, _, _ in others):
        return others
    old_pin = pin_of(before) if isinstance(before, TaskSpec) else NO_PIN
    new_pin = pin_of(after) if isinstance(after, TaskSpec) else NO_PIN
    old_build, new_build = old_pin.difference(new_pin) or ("", "recorded on other nodes")
    others.insert(found.index(pins[0]), ("container.image", old_build, new_build))
    return others


def _without_incidental_commits(before: TaskSpec, after: TaskSpec) -> tuple[TaskSpec, TaskSpec]:
    """Leave out the commits' IDs, which follow from any other difference."""
    if without_commit(before) == without_commit(after):
        return before, after
    return without_commit(before), without_commit(after)


def _differences(path: str, before: Any, after: Any) -> list[tuple[str, str, str]]:
    if before == after:
        return []
    if isinstance(before, dict | msgspec.Struct) and isinstance(after, dict | msgspec.Struct):
        before, after = (one if isinstance(one, dict) else _fields(one) for one in (before, after))
        keys = [*before, *(key for key in after if key not in before)]
        return [
            difference
            for key in keys
            for difference in _differences(f"{path}.{key}" if path else key, before.get(key), after.get(key))
        ]
    before, after = as_json(before), as_json(after)
    return [] if before == after else [(path, as_text(before), as_text(after))]


def as_text(value: Any) -> str:
    """Return a string as it is, None as "", and other data as JSON."""
    if value is None:
        return ""
    # str() converts an enum member to a plain string
    return str(value) if isinstance(value, str) else msgspec.json.encode(value).decode()


def declared_field(path: str) -> tuple[str, bool]:
    """Return the name of the innermost spec field in a dotted path, and whether its value is text rather than JSON."""
    fields = _fields_of(TaskSpec) | _fields_of(ServiceSettings)
    for name in path.split("."):
        kind = fields.get(name, str)  # a newer manager may know more fields
        if kind in (str, Pairs):
            return name, True
        fields = {key: one for option in (kind, *typing.get_args(kind)) for key, one in _fields_of(option).items()}
    return name, False


@functools.cache
def _fields_of(kind: Any) -> dict[str, Any]:
    return typing.get_type_hints(kind) if isinstance(kind, type) and issubclass(kind, msgspec.Struct) else {}
