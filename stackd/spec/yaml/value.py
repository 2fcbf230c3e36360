"""Typed access to the YAML tree. A `Value` wraps a node with its key path and reports its own errors.

Every read method returns a usable value even after an error, so that one pass finds all errors. Nothing is dropped silently: an
unknown key is an error.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from collections.abc import Mapping as ReadOnly
from dataclasses import dataclass, field
from typing import Any

import msgspec

from stackd.base.errors import Position, StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence, describe, nearest, plain, shortened
from stackd.spec.yaml import scalars
from stackd.spec.yaml.tree import MAX_KEY_CHARACTERS

_WHOLE_NUMBER = re.compile(r"[-+]?[0-9]{1,20}")
_DECIMAL_NUMBER = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")

_MISSING_SPACE = re.compile(r"([A-Za-z_][\w.-]{0,60}):([^\s/]{1,60})")

# Strings that the Docker CLI accepts as booleans, for values that were quoted or interpolated.
_BOOLEANS = {**dict.fromkeys(("y", "yes", "true", "on"), True), **dict.fromkeys(("n", "no", "false", "off"), False)}

MAX_LISTED = 12
"""Maximum number of valid keys to list in the hint for an unknown key. A service has about five times as many."""

EXTENSION = "x-stackd"
"""The Compose extension key that holds stackd's own settings. It is allowed at the top level of a stack file, and in services,
networks, volumes, configs and secrets. Other `x-` keys are not interpreted.
"""


@dataclass(frozen=True, slots=True)
class Keys:
    """The keys that one section of a stack file, such as `deploy`, recognizes.

    - `known`: the keys that are read.
    - `later`: unsupported Compose keys, with a hint about the alternative.
    - `ignored`: keys that have no effect in a stack, with an explanation. They may also be in `known`, to be printed.
    - `elsewhere`: keys that belong in a nearby section, with a hint about where.
    """

    known: frozenset[str]
    later: ReadOnly[str, str] = field(default_factory=dict)
    ignored: ReadOnly[str, str] = field(default_factory=dict)
    elsewhere: ReadOnly[str, str] = field(default_factory=dict)


class Fields:
    """The known keys present in a YAML mapping, and its extensions (`x-` keys)."""

    def __init__(self, values: dict[str, Value], extensions: dict[str, Value] | None = None) -> None:
        self._values = values
        self._extensions = extensions or {}

    def extras(self) -> dict[str, Any]:
        """Return the `x-` keys as plain data."""
        return {name: plain(value.node) for name, value in self._extensions.items()}

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def __getitem__(self, name: str) -> Value:
        return self._values[name]

    def get(self, name: str) -> Value | None:
        return self._values.get(name)

    def read[T](self, name: str, reader: Callable[[Value], T], default: T) -> T:
        """Read the key `name` with `reader`, or return `default` if it is absent."""
        value = self._values.get(name)
        return default if value is None else reader(value)


class Value(msgspec.Struct, frozen=True):
    """One value in a stack file. `path` is its key path for messages, and `key` is its key node (None for list items)."""

    node: Node
    path: str
    problems: Problems
    key: Scalar | None = None

    # Error reporting

    def position(self) -> Position:
        """Return a YAML value's position in the stack file, or its key's position if the value is empty."""
        if self.key is not None and isinstance(self.node, Scalar) and not self.node.written:
            return self.key.position()
        return self.node.position()

    def error(self, code: str, message: str, hint: str | None = None) -> None:
        """Report that this YAML value is malformed, unless an interpolation error was already reported for it."""
        if not (isinstance(self.node, Scalar) and self.node.broken):
            self.problems.error(code, message, self.position(), hint)

    def key_error(self, code: str, message: str, hint: str | None = None) -> None:
        """Report a malformed stack file, underlining this value's YAML key rather than the value, because the key is not
        allowed or lacks a required child.
        """
        self.problems.error(code, message, (self.key or self.node).position(), hint)

    def meaning_error(self, code: str, message: str, hint: str | None = None) -> None:
        """Report that this YAML value parses but is not allowed, so that the stack can still be printed but not deployed."""
        if not (isinstance(self.node, Scalar) and self.node.broken):
            self.problems.meaning_error(code, message, self.position(), hint)

    def key_meaning_error(self, code: str, message: str, hint: str | None = None) -> None:
        self.problems.meaning_error(code, message, (self.key or self.node).position(), hint)

    def warning(self, code: str, message: str, hint: str | None = None, *, subject: str = "") -> None:
        self.problems.warning(code, message, self.position(), hint, key=self.path, subject=subject)

    def key_warning(self, code: str, message: str, hint: str | None = None) -> None:
        self.problems.warning(code, message, (self.key or self.node).position(), hint, key=self.path)

    def expected(self, what: str, hint: str | None = None) -> None:
        """Report that this YAML value has the wrong type. `what` describes the right one, such as "a list"."""
        if hint is None and self.is_empty():
            hint = "add a value, or remove the key"
        elif hint is None and "mapping" in what and (found := _MISSING_SPACE.match(getattr(self.node, "written", ""))):
            hint = f"add a space after the colon: {found[1]}: {found[2]}"
        self.error("spec.type", f"{self.name()} must be {what}, not {describe(self.node)}", hint)

    def name(self) -> str:
        return self.path or "the file"

    # Scalars

    def is_empty(self) -> bool:
        """Return True if the value is empty or `null`."""
        return isinstance(self.node, Scalar) and self.node.value is None

    def text(self) -> str:
        if isinstance(self.node, Scalar) and isinstance(self.node.value, str):
            return self.node.value
        hint = None
        if isinstance(self.node, Scalar) and not self.is_empty():
            hint = f'put it in quotes: "{shortened(self.node.written)}"'
        self.expected("a string", hint)
        return ""

    def filled_text(self) -> str:
        """Read a YAML value as a non-empty string. Report an error and return "" if it is anything else."""
        text = self.text()
        if not text and isinstance(self.node, Scalar) and self.node.value == "":
            self.error("spec.value.form", f"{self.name()} must not be empty")
        return text

    def scalar_text(self) -> str | None:
        """Read a string, number or boolean as a string. Return None if the value is empty."""
        if isinstance(self.node, Scalar):
            return None if self.node.value is None else scalars.as_text(self.node.value)
        self.expected("a string or a number")
        return None

    def integer(self, minimum: int = 0, maximum: int = 2**31 - 1) -> int:
        """Read an integer. Like the Docker CLI, this accepts a numeric string that was quoted or interpolated."""
        value = self.node.value if isinstance(self.node, Scalar) else None
        if isinstance(value, str) and _WHOLE_NUMBER.fullmatch(value):
            value = int(value)
        if isinstance(value, float) and value.is_integer():
            value = int(value)
        if isinstance(value, bool) or not isinstance(value, int):
            self.expected("an integer")
            return minimum
        return value if self._within(value, minimum, maximum) else minimum

    def number(self, minimum: float, maximum: float) -> float:
        """Read this YAML value as a number. A value out of range blocks deploying but not printing the stack, because the
        Docker CLI passes it on unchecked.
        """
        value = self.node.value if isinstance(self.node, Scalar) else None
        if isinstance(value, str) and _DECIMAL_NUMBER.fullmatch(value):
            value = float(value)
        if isinstance(value, bool) or not isinstance(value, int | float) or value != value:
            self.expected("a number")
            return minimum
        if not minimum <= value <= maximum:
            self.meaning_error("spec.value.range", self._out_of_range(value, minimum, maximum))
        return float(value)

    def _within(self, value: int, minimum: int, maximum: int) -> bool:
        if minimum <= value <= maximum:
            return True
        self.error("spec.value.range", self._out_of_range(value, minimum, maximum))
        return False

    def _out_of_range(self, value: float, minimum: float, maximum: float) -> str:
        return f"{self.name()} must be between {minimum} and {maximum}, not {shortened(str(value))}"

    def boolean(self) -> bool:
        value = self.node.value if isinstance(self.node, Scalar) else None
        if isinstance(value, str):
            value = _BOOLEANS.get(value.lower())
        if isinstance(value, bool):
            return value
        self.expected("true or false")
        return False

    def choice(self, choices: Iterable[str], *, of_form: bool = False) -> str:
        """Read this YAML value as a string that must be one of `choices`, and return it as written.

        Any other string blocks deploying but not printing the stack, because the Docker CLI passes it on unchecked. With
        `of_form`, it blocks both.
        """
        text = self.text()
        allowed = list(choices)
        if text and text not in allowed:
            message = f'{self.name()} must be one of {", ".join(allowed)}, not "{shortened(text)}"'
            report = self.error if of_form else self.meaning_error
            report("spec.value.choice", message, did_you_mean(text, allowed))
        return text

    def parsed[T](self, parse: Callable[[str], T], default: T) -> T:
        """Parse this YAML string with `parse`. If that fails, report the error at this value and return `default`."""
        if not isinstance(self.node, Scalar) or not isinstance(self.node.value, str):
            self.text()
            return default
        return self.checked(parse, self.node.value, default)

    def sound_text(self, check: Callable[[str], object]) -> str:
        """Return this YAML value as a string, and report an error if the validator `check` raises for it. An empty string is
        not checked.
        """
        text = self.text()
        if text:
            self.check_meaning(check, text)
        return text

    def check_meaning(self, check: Callable[[str], object], text: str) -> None:
        """Run the validator `check` on `text`, which comes from this YAML value. If it raises, report an error at this value
        that blocks deploying but not printing the stack.
        """
        try:
            check(text)
        except StackdError as error:
            self.meaning_error(error.code, f"{self.name()}: {error.message}", error.hint)

    def checked[T](self, parse: Callable[[str], T], text: str, default: T) -> T:
        """Parse `text`, a part of this YAML value, with `parse`. If that fails, report the error and return `default`."""
        try:
            return parse(text)
        except StackdError as error:
            self.error(error.code, f"{self.name()}: {error.message}", error.hint)
            return default

    # Lists and mappings

    def items(self) -> list[Value]:
        if isinstance(self.node, Sequence):
            return [Value(item, f"{self.path}.{index}", self.problems) for index, item in enumerate(self.node.items)]
        self.expected("a list")
        return []

    def distinct_items(self) -> list[Value]:
        """Return the items of a list, and report duplicates."""
        items, seen = self.items(), set()
        for item in items:
            written = repr(plain(item.node))
            if written in seen:
                item.error("spec.list.duplicate", f"{item.path} is a duplicate item in {self.name()}", "remove the duplicate")
            seen.add(written)
        return items

    def distinct_texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.distinct_items()])

    def distinct_scalars(self) -> tuple[str, ...]:
        """Read a list of strings or numbers."""
        items = self.distinct_items()
        for item in items:
            if item.is_empty():
                item.expected("a string or a number", "add a value, or remove the line")
        return tuple(text for item in items if (text := item.scalar_text()) is not None)

    def texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.items()])

    def entries(self) -> dict[str, Value]:
        """Return the values of this YAML mapping by key, accepting any key, as for service names. Report an error if it is not
        a mapping.
        """
        if not isinstance(self.node, Mapping):
            self.expected("a mapping")
            return {}
        prefix = f"{self.path}." if self.path else ""
        return {name: Value(entry.value, prefix + name, self.problems, entry.key) for name, entry in self.node.entries.items()}

    def fields(self, keys: Keys) -> Fields:
        """Return the values of this YAML mapping whose keys are known in `keys`. Report every other key, except Compose
        extensions (`x-`).
        """
        known: dict[str, Value] = {}
        extensions: dict[str, Value] = {}
        for name, value in self.entries().items():
            if name in keys.ignored:
                message = f"{value.path} has no effect in a stack"
                value.key_warning("spec.key.ignored", message, keys.ignored[name])
            if name in keys.known:
                known[name] = value
            if name.startswith("x-") and (name != EXTENSION or name in keys.known):
                extensions[name] = value
            elif name not in keys.known and name not in keys.ignored:
                self._refuse_key(name, value, keys)
        return Fields(known, extensions)

    def _refuse_key(self, name: str, value: Value, keys: Keys) -> None:
        location = f"under {self.path}" if self.path else "at the top level"
        hint: str | None
        if name == EXTENSION:
            hint = "move x-stackd to the top level, or into a service, network, volume, config or secret"
            value.key_error("spec.key.unknown", f'the key "{name}" is not allowed {location}', hint)
        elif name in keys.later:
            hint = keys.later[name] or "remove the key, or move it under a key that starts with x-"
            value.key_error("spec.key.unsupported", f'the key "{name}" {location} is not supported yet', hint)
        elif not self.problems.wants_hints:
            value.key_error("spec.key.unknown", f'unknown key "{shortened(name)}" {location}')
        else:
            near = (
                _line_number_hint(value)
                or _misplaced_service_hint(value)
                or keys.elsewhere.get(name)
                or _dotted_key_hint(name, keys)
                or did_you_mean(name, [*sorted(keys.known), *sorted(keys.later)])
            )
            hint = near or _valid_keys_hint(keys.known)
            value.key_error("spec.key.unknown", f'unknown key "{shortened(name)}" {location}', hint)

    def is_list(self) -> bool:
        return isinstance(self.node, Sequence)

    def is_text(self) -> bool:
        return isinstance(self.node, Scalar) and isinstance(self.node.value, str)

    def is_mapping(self) -> bool:
        return isinstance(self.node, Mapping)

    def text_pairs(self) -> dict[str, str | None]:
        """Read a mapping of scalars or a list of KEY=VALUE. An empty value or bare KEY gives None. Later list items win."""
        if self.is_list():
            for item in self.items():
                if item.is_mapping():
                    item.expected("a string", "write KEY=VALUE, or remove the dashes")
            split = [(item, item.text().partition("=")) for item in self.distinct_items()]
            found = {name: (item, value if equals else None) for item, (name, equals, value) in split if item.is_text()}
        elif self.is_mapping():
            found = {name: (item, item.kept_text()) for name, item in self.entries().items()}
        else:
            self.expected("a mapping or a list of KEY=VALUE")
            found = {}
        for name, (item, _) in found.items():
            if not name or "=" in name or "\0" in name or len(name) > MAX_KEY_CHARACTERS:
                message = f'{item.path}: "{shortened(name)}" is not a valid name'
                item.key_meaning_error("spec.pair.bad", message, "write NAME=VALUE")
        return {name: value for name, (_, value) in found.items()}

    def labels(self) -> dict[str, str]:
        """Read labels. An empty value becomes an empty string."""
        return {name: value or "" for name, value in self.text_pairs().items()}

    def options(self) -> dict[str, str]:
        """Read a mapping of scalars, such as driver options."""
        return {name: value.kept_text() or "" for name, value in self.entries().items()}

    def kept_text(self) -> str | None:
        """Read this YAML scalar as a string to pass to a container or driver, such as an environment value. Warns if YAML's
        typing changes the text, as when `1.10` becomes "1.1".
        """
        text = self.scalar_text()
        if isinstance(self.node, Scalar) and text is not None and text != self.node.written and not self.is_text():
            what = "boolean" if isinstance(self.node.value, bool) else "number"
            written = shortened(self.node.written)
            message = f'{self.path}: {written} is parsed as a {what} and becomes "{shortened(text)}"'
            self.warning("spec.value.rewritten", message, f'put it in quotes: "{written}"')
        return text

    def text_or_texts(self) -> tuple[str, ...]:
        """Read a string or a list of strings."""
        return self.distinct_texts() if self.is_list() else (self.text(),)


def _line_number_hint(value: Value) -> str | None:
    """Return a hint if an unknown stack file key starts with its own line number, as happens when text is copied from an
    editor.
    """
    from stackd.spec.diagnostics import paste_artifacts  # imported lazily: only needed for errors

    is_numbered = value.key is not None and paste_artifacts.has_line_number(value.key.written, value.key.line)
    return "copy the text without line numbers" if is_numbered else None


def _misplaced_service_hint(value: Value) -> str | None:
    """Return a hint to indent an unknown top-level key of a stack file under `services`, if it looks like a service because it
    has an `image`.
    """
    is_service = "." not in value.path and isinstance(value.node, Mapping) and "image" in value.node.entries
    return "this looks like a service: indent it under services" if is_service else None


def _dotted_key_hint(name: str, keys: Keys) -> str | None:
    """Return a hint for a key that is written as a path, the way in which the documentation names it."""
    first, _, rest = name.partition(".")
    return f"YAML has no dotted keys: indent `{shortened(rest)}` under `{first}:`" if rest and first in keys.known else None


def _valid_keys_hint(known: Iterable[str]) -> str | None:
    """Return a hint that lists the valid keys, if there are few enough."""
    names = sorted(known)
    return f"valid keys: {', '.join(names)}" if 0 < len(names) <= MAX_LISTED else None


def did_you_mean(text: str, choices: Iterable[str]) -> str | None:
    """Return a "did you mean" hint with the closest of `choices`, if any is close."""
    near = nearest(text, choices)
    return f'did you mean "{near}"?' if near else None
