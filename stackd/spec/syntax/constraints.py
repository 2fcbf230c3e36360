"""Parses placement constraints such as `node.labels.disk == ssd`.

The scheduler evaluates them (`engine/state/nodes/constraints.py`). Every constraint that parses can match some node.
Constraints that SwarmKit accepts but never matches (an unknown key, a malformed address, an unknown role) are errors here,
because they are mistakes.
"""

from __future__ import annotations

import enum
import ipaddress
import re
from dataclasses import dataclass
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.spec.nodes import nearest


class Attribute(enum.StrEnum):
    """The node attribute that a constraint tests. The two label attributes are followed by a dot and the label's name."""

    NODE_ID = "node.id"
    HOSTNAME = "node.hostname"
    IP = "node.ip"
    ROLE = "node.role"
    PLATFORM_OS = "node.platform.os"
    PLATFORM_ARCH = "node.platform.arch"
    NODE_LABEL = "node.labels"
    ENGINE_LABEL = "engine.labels"


_LABELS = (Attribute.NODE_LABEL, Attribute.ENGINE_LABEL)
_ROLES = ("manager", "worker")

# The same regular expressions as in SwarmKit (semantics 12.4).
_KEY = re.compile(r"[A-Za-z_][A-Za-z0-9\-_.]+")
_VALUE = re.compile(r"[A-Za-z0-9:\-_\s.*()?+\[\]\\^$|/]+")


@dataclass(frozen=True, slots=True)
class Constraint:
    """A parsed placement constraint. `label` is the label name for label attributes, else "". `equal` is False for `!=`."""

    attribute: Attribute
    value: str
    equal: bool = True
    label: str = ""


def parse(text: str) -> Constraint:
    """Parse a placement constraint. Raises StackdError `spec.constraint.bad` (semantics 12.4)."""
    for operator in ("==", "!="):
        key, found, value = text.partition(operator)
        if found:
            return _build(text, key.strip(), operator == "==", value.strip())
    raise _bad(text, "missing operator", "use KEY == VALUE or KEY != VALUE, such as node.labels.disk == ssd")


def canonical(text: str) -> str:
    """Return the constraint in canonical form, so that whitespace changes do not replace tasks, or "" if it is invalid."""
    try:
        parsed = parse(text)
    except StackdError:
        return ""
    key = f"{parsed.attribute}.{parsed.label}" if parsed.label else str(parsed.attribute)
    return f"{key} {'==' if parsed.equal else '!='} {parsed.value}"


def parse_spread(text: str) -> str:
    """Return `text` if it names a label to spread tasks over. Raises StackdError `spec.placement.bad`.

    SwarmKit silently ignores anything that is not a label (semantics 12.5).
    """
    if text.lower() in (Attribute.NODE_ID, Attribute.HOSTNAME):
        return text  # the scheduler spreads over nodes anyway
    if any(text.lower().startswith(f"{label}.") and len(text) > len(label) + 1 for label in _LABELS):
        return text
    hint = "use node.labels.NAME or engine.labels.NAME"
    raise StackdError("spec.placement.bad", f'"{text[:60]}" is not a node or engine label', hint=hint)


@lru_cache(256)
def _build(text: str, key: str, equal: bool, value: str) -> Constraint:
    if not _KEY.fullmatch(key):
        raise _bad(text, f'"{key}" is not a valid key', "use letters, digits, - _ and ., starting with a letter or _")
    if not _VALUE.fullmatch(value):
        reason = f'"{value}" is not a valid value' if value else "missing value"
        raise _bad(text, reason, "write one value without quotes or commas, and put each constraint in its own list item")
    attribute, label = _attribute(text, key)
    _check_value(text, attribute, value)
    return Constraint(attribute=attribute, value=value, equal=equal, label=label)


def _attribute(text: str, key: str) -> tuple[Attribute, str]:
    """Split a constraint key into attribute and label name. Attributes are case-insensitive, but label names are not."""
    lowered = key.lower()
    for attribute in _LABELS:
        prefix = f"{attribute}."
        if lowered.startswith(prefix) and len(key) > len(prefix):
            return attribute, key[len(prefix) :]
    for attribute in Attribute:
        if lowered == attribute and attribute not in _LABELS:
            return attribute, ""
    raise _bad(text, f'unknown node attribute "{key}"', _did_you_mean(lowered))


def _did_you_mean(key: str) -> str:
    spellings = [f"{attribute}.NAME" if attribute in _LABELS else str(attribute) for attribute in Attribute]
    near = nearest(key, spellings)
    return f"did you mean {near}?" if near else f"valid keys: {', '.join(spellings)}"


def _check_value(text: str, attribute: Attribute, value: str) -> None:
    if attribute is Attribute.ROLE and value.lower() not in _ROLES:
        raise _bad(text, f'unknown role "{value}"', "use manager or worker")
    if attribute is Attribute.IP:
        try:
            ipaddress.ip_network(value, strict=False)
        except ValueError as exc:
            raise _bad(text, f'"{value}" is not an IP address or subnet', "write 10.0.0.7 or 10.0.0.0/24") from exc


def _bad(text: str, reason: str, hint: str) -> StackdError:
    return StackdError("spec.constraint.bad", f'invalid constraint "{text}": {reason}', hint=hint)
