"""Template functions: the Go built-ins that are useful in stack files, plus Swarm's `join`.

Values are strings, numbers, booleans, nil (None), lists and mappings. A function raises TemplateError for arguments that Go
would reject. `and` and `or` short-circuit, so the evaluator implements them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote_plus

from stackd.base.numbers import whole_number
from stackd.spec.template.lex import TemplateError

Value = str | int | float | bool | None | Sequence["Value"] | Mapping[str, "Value"]
Function = Callable[..., Value]


def format_value(value: Value) -> str:
    """Format a value like Go's `%v`."""
    match value:
        case None:
            return "<no value>"
        case bool():
            return "true" if value else "false"
        case str() | int():
            return str(value)
        case float():
            return f"{value:g}"
        case Mapping():
            return "map[" + " ".join(f"{key}:{format_value(value[key])}" for key in sorted(value)) + "]"
        case _:
            return "[" + " ".join(map(format_value, value)) + "]"


def kind_of(value: Value) -> str:
    """Describe a value's type for an error message. The value itself is never shown, as it may be a secret."""
    match value:
        case None:
            return "nil"
        case bool():
            return "a boolean"
        case str():
            return "a string"
        case int() | float():
            return "a number"
        case Mapping():
            return "a mapping"
        case _:
            return "a list"


def is_true(value: Value) -> bool:
    """Return the truth value that a Go template's `if` uses: everything is true except false, zero, nil and empty values."""
    return bool(value)


def _not(value: Value) -> bool:
    return not is_true(value)


def _eq(first: Value, *others: Value) -> bool:
    if not others:
        raise TemplateError("eq: missing argument for comparison")
    return any(_same_kind("eq", first, other) and first == other for other in others)


def _ne(first: Value, second: Value) -> bool:
    return not _eq(first, second)


def _ordered(name: str, compare: Callable[..., bool]) -> Function:
    def function(first: Value, second: Value) -> bool:
        _same_kind(name, first, second)
        if not isinstance(first, str | int | float) or isinstance(first, bool):
            raise TemplateError(f"{name}: only strings and numbers can be compared")
        return compare(first, second)

    return function


def _same_kind(name: str, first: Value, second: Value) -> bool:
    if type(first) is not type(second):
        raise TemplateError(f"{name}: incompatible types for comparison")
    return True


def _index(value: Value, *keys: Value) -> Value:
    """Look up `keys` in nested lists and mappings, as the Go template function `index` does. A missing mapping key gives an
    empty string.
    """
    for key in keys:
        match value:
            case Mapping() if isinstance(key, str):
                value = value.get(key, "")
            case list() | tuple() if isinstance(key, int):
                if not 0 <= key < len(value):
                    raise TemplateError(f"index: {key} is out of range")
                value = value[key]
            case _:
                raise TemplateError(f"index: cannot index {kind_of(value)} with {kind_of(key)}")
    return value


def _len(value: Value) -> int:
    match value:
        case str():
            return len(value.encode())
        case list() | tuple() | Mapping():
            return len(value)
    raise TemplateError(f"len: {kind_of(value)} has no length")


def _slice(value: Value, *bounds: Value) -> Value:
    if not isinstance(value, str | list | tuple) or not all(isinstance(bound, int) for bound in bounds) or len(bounds) > 2:
        raise TemplateError(f"slice: invalid arguments for slicing {kind_of(value)}")
    start, end = (*bounds, len(value))[:2] if bounds else (0, len(value))
    assert isinstance(start, int)
    assert isinstance(end, int)
    if not 0 <= start <= end <= len(value):
        raise TemplateError(f"slice: {start}:{end} is out of range")
    return value[start:end]


def _print(*values: Value) -> str:
    """Concatenate the values like Go's `print`, with a space between two operands if neither is a string."""
    parts: list[str] = []
    for number, value in enumerate(values):
        if number and not isinstance(value, str) and not isinstance(values[number - 1], str):
            parts.append(" ")
        parts.append(format_value(value))
    return "".join(parts)


def _println(*values: Value) -> str:
    return " ".join(map(format_value, values)) + "\n"


_VERB = re.compile(r"%(?P<flags>[-+0 #]*)(?P<width>[0-9]*)(?P<precision>\.[0-9]+)?(?P<verb>.)", re.DOTALL)

WIDTH_MAX = 1000
"""Maximum field width and precision in `printf`."""


def _printf(form: Value, *values: Value) -> str:
    if not isinstance(form, str):
        raise TemplateError("printf: the first argument must be a format string")
    left = list(values)

    def filled(found: re.Match[str]) -> str:
        if found["verb"] == "%":
            return "%"
        if not left:
            raise TemplateError(f"printf: missing argument for {found[0]}")
        return _one_verb(found, left.pop(0))

    text = _VERB.sub(filled, form)
    if left:
        raise TemplateError("printf: too many arguments for the format string")
    return text


def _one_verb(found: re.Match[str], value: Value) -> str:
    """Format one value for a `printf` verb, using Python's formatting where it matches Go's."""
    sizes = found["width"] or "0", (found["precision"] or ".0")[1:]
    if any(whole_number(size, most=WIDTH_MAX) is None for size in sizes):
        raise TemplateError(f"printf: {found[0]} is too wide")
    form = f"%{found['flags']}{found['width']}{found['precision'] or ''}"
    number = isinstance(value, int | float) and not isinstance(value, bool)
    match found["verb"]:
        case "v" | "s" | "t":
            return (form + "s") % format_value(value)
        case "q" if isinstance(value, str):
            return (form + "s") % json.dumps(value, ensure_ascii=False)
        case "d" | "x" | "X" | "o" as verb if number and not isinstance(value, float):
            return (form + verb) % value
        case "f" | "e" | "g" as verb if number:
            return (form + verb) % value
        case "x" if isinstance(value, str):
            return (form + "s") % value.encode().hex()
    raise TemplateError(f"printf: {found[0]} cannot format {kind_of(value)}")


def _html(*values: Value) -> str:
    import html  # lazy import: its table of entities takes 0.5 MiB

    return html.escape(_print(*values))


def _join(separator: Value, *values: Value) -> str:
    """Join values like Swarm's `join`, which takes the separator first."""
    return format_value(separator).join(map(format_value, values))


FUNCTIONS: Mapping[str, Function] = {
    "and": is_true,
    "or": is_true,
    "not": _not,
    "eq": _eq,
    "ne": _ne,
    "lt": _ordered("lt", lambda first, second: first < second),
    "le": _ordered("le", lambda first, second: first <= second),
    "gt": _ordered("gt", lambda first, second: first > second),
    "ge": _ordered("ge", lambda first, second: first >= second),
    "index": _index,
    "len": _len,
    "slice": _slice,
    "print": _print,
    "printf": _printf,
    "println": _println,
    "html": _html,
    "urlquery": lambda *values: quote_plus(_print(*values)),
    "join": _join,
}
"""The functions available in every Go template. `and` and `or` are listed only so that their names parse: they short-circuit,
so the rendering code evaluates them itself.
"""
