"""Reads durations, sizes and other quantities, given as a string with a unit or as a number."""

from __future__ import annotations

from collections.abc import Callable

from stackd.base.time import Duration
from stackd.spec.nodes import Scalar
from stackd.spec.syntax import shorthand
from stackd.spec.yaml.value import Value


def duration(value: Value) -> Duration:
    """Read a duration. A bare number is rejected because its unit is ambiguous."""
    if (written := _number(value)) is not None:
        value.expected("a duration", f'add a unit: "{written}s"')
        return Duration(0)
    return value.parsed(shorthand.duration, Duration(0))


def number_or_text(value: Value, parse: Callable[[str], int], default: int) -> int:
    """Parse a quantity with `parse`, whether the stack file gives it as a YAML string or as a number."""
    if (written := _number(value)) is not None:
        return value.checked(parse, written, default)
    return value.parsed(parse, default)


def written(value: Value, parse: Callable[[str], int]) -> str:
    """Return a quantity such as `cpus` as the text written in the stack file, and report an error if `parse` rejects it."""
    text = _number(value) or value.text()
    if text:
        value.check_meaning(parse, text)
    return text


def _number(value: Value) -> str | None:
    """Return a numeric value as a string, or None. Integers are in decimal; floats keep their source text to avoid rounding."""
    node = value.node
    if not isinstance(node, Scalar) or isinstance(node.value, bool):
        return None
    if isinstance(node.value, int):
        return str(node.value)
    return node.written.replace("_", "") if isinstance(node.value, float) else None
