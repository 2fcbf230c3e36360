"""Interpolates variables in the values of a stack file, before the values are parsed.

    $VAR ${VAR}        the variable; if it is unset, "" with a warning and a hazard
    ${VAR:-word}       word if the variable is unset or empty      ${VAR-word}    only if it is unset
    ${VAR:?message}    an error if it is unset or empty            ${VAR?message}
    ${VAR:+word}       word if it is set and not empty             ${VAR+word}
    $$                 a dollar sign

Expressions can be nested. Keys are never interpolated, and neither are `x-` sections unless a service uses them through an
alias. Substituted text is not interpolated again.
"""

from __future__ import annotations

import re
from collections.abc import Mapping as Environment
from dataclasses import dataclass
from typing import Any

import msgspec

from stackd.base.errors import Position
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.hazards import Hazard
from stackd.spec.load_context import PROJECT_NAME
from stackd.spec.nodes import Mapping, Node, Scalar, Sequence, shortened

UNSET = "spec.variable.unset"

SET_IT = "set it"
"""The first remedy for an unset variable, until `encrypted_advice` knows the file for it."""

SECTIONS = ("name", "include", "services", "networks", "volumes", "configs", "secrets", "x-stackd")
"""The top-level keys whose values are interpolated."""

MAX_NESTING = 16
"""Maximum nesting depth of expressions such as `${A:-${B:-...}}`."""

MAX_GROWTH_CHARACTERS = 1024 * 1024
"""Maximum number of characters that interpolation may add to one file. A long variable used often could exhaust memory."""

MAX_UNSET_WARNINGS = 100
"""Maximum number of unset variables to warn about. Each is reported once."""

_BYTES = re.compile("[\ud800-\udfff]")
"""Matches the surrogate escapes that Python uses for undecodable bytes."""

_LITERAL_DOLLAR = re.compile(r"\$\$|\$(?![A-Za-z_{])")

_TOKEN = re.compile(
    r"\$(?:(?P<dollar>\$)|(?P<name>[A-Za-z_][A-Za-z0-9_]*)|\{(?P<braced>[A-Za-z_][A-Za-z0-9_]*)(?P<operator>:?[-?+])?|)|(?P<end>\})"
)


class _Reference(msgspec.Struct, frozen=True):
    """One `${NAME operator word}` expression. `text` is its source text."""

    name: str
    operator: str
    word: tuple[str | _Reference, ...]
    text: str


_Template = tuple[str | _Reference, ...]


@dataclass(eq=False)
class _InterpolationError(Exception):
    """An invalid or failed `${VAR}` expression in a stack file. `expression` is the text to underline in the error message."""

    code: str
    message: str
    expression: str
    hint: str | None = None


def interpolate(root: Node, environment: Environment[str, str], problems: Problems, *, as_compose: bool = False) -> set[str]:
    """Replace `${VAR}` expressions in the values of a stack file's YAML tree, in place, and add errors to `problems`. Only the
    top-level keys in SECTIONS, such as `services`, are visited. With `as_compose`, a `$` that starts no variable is literal.

    Return the values for which it mattered that they aren't empty.
    """
    if not isinstance(root, Mapping):
        return set()
    interpolation = Interpolation(environment, problems, as_compose=as_compose)
    for section in SECTIONS:
        if section in root.entries:
            interpolation.visit(root.entries[section].value)
    return interpolation.not_empty


ENCODING_HINT = "set the variable again in a shell with a UTF-8 locale"


def is_text(value: str) -> bool:
    """Return True if a variable's value is valid Unicode. The operating system allows arbitrary bytes."""
    return value.isascii() or not _BYTES.search(value)


def escaped(value: Any) -> Any:
    """Return plain data with each `$` doubled, so that interpolation leaves it unchanged."""
    match value:
        case str():
            return value.replace("$", "$$")
        case dict():
            return {name: escaped(item) for name, item in value.items()}
        case list():
            return [escaped(item) for item in value]
        case _:
            return value


class Interpolation:
    """Interpolates variables in the YAML nodes of one stack file. A node shared by several aliases is visited once."""

    def __init__(self, environment: Environment[str, str], problems: Problems, *, as_compose: bool = False) -> None:
        self.not_empty: set[str] = set()
        self._as_compose = as_compose
        self._environment = environment
        self._problems = problems
        self._seen: dict[int, Node] = {}
        self._unset: set[str] = set()
        self._characters_left = MAX_GROWTH_CHARACTERS

    def visit(self, node: Node) -> None:
        match node:
            case Scalar(value=str() as text):
                if "$" in text and not node.interpolated:
                    self._replace(node, text)
            case Sequence():
                if self._is_new(node):
                    for item in node.items:
                        self.visit(item)
            case Mapping():
                if self._is_new(node):
                    for entry in node.entries.values():
                        self.visit(entry.value)

    def _is_new(self, node: Node) -> bool:
        """Return True on the first visit to a YAML node. Nodes are kept referenced so that their `id` cannot be reused."""
        new = id(node) not in self._seen
        self._seen[id(node)] = node
        return new

    def _replace(self, scalar: Scalar, text: str) -> None:
        scalar.interpolated = True
        try:
            template, _ = _parse(_LITERAL_DOLLAR.sub("$$", text) if self._as_compose else text, 0, 0)
            expanded = self._expand(template, scalar)
            scalar.value = text if scalar.broken else expanded
        except _InterpolationError as error:
            scalar.broken = True
            hint = error.hint
            if not self._as_compose and error.code == "spec.variable.syntax" and _is_valid_for_compose(text):
                hint = f"{hint}, or, for a Compose file, set `dialect: compose` in .stackd.yaml or x-stackd"
            self._problems.error(error.code, error.message, _expression_position(scalar, error.expression), hint)

    def _expand(self, template: _Template, scalar: Scalar) -> str:
        pieces = [part if isinstance(part, str) else self._value(part, scalar) for part in template]
        return "".join(pieces)

    def _value(self, reference: _Reference, scalar: Scalar) -> str:
        value = self._environment.get(reference.name)
        given = bool(value) if reference.operator.startswith(":") else value is not None
        operator = reference.operator[-1:]
        if value and reference.operator.startswith(":") and (operator == "?" or any(reference.word)):
            self.not_empty.add(value)
        if operator == "+":
            return self._expand(reference.word, scalar) if given else ""
        if operator == "-" and not given:
            return self._expand(reference.word, scalar)
        if operator == "?" and not given:
            self._required(reference, scalar)
        if operator == "" and value is None:
            self._report_unset(reference, scalar)
        _add_hazards(scalar, self._problems.assigned_hazards.get((reference.name, value or ""), ()))
        return self._inserted(value or "", reference)

    def _report_unset(self, reference: _Reference, scalar: Scalar) -> None:
        name = shortened(reference.name)
        message = f'the variable "{name}" is not set, so it would be empty'
        _add_hazards(scalar, (Hazard(code=UNSET, subject=name, message=message, choices=()),))
        if reference.name in self._unset or len(self._unset) >= MAX_UNSET_WARNINGS:
            return
        self._unset.add(reference.name)
        hint = f"{SET_IT}; write ${{{name}:-}} if empty is meant; write $${name} to pass it to the container unexpanded"
        if reference.name == PROJECT_NAME and not self._as_compose:
            hint = f"write `dialect: compose` in .stackd.yaml or x-stackd to give it the stack's name; {hint}"
        self._problems.warning(UNSET, message, _expression_position(scalar, reference.text), hint, subject=name)

    def _required(self, reference: _Reference, scalar: Scalar) -> None:
        detail = self._expand(reference.word, scalar).strip()
        message = f'the variable "{shortened(reference.name)}" must be set' + (f": {shortened(detail)}" if detail else "")
        scalar.broken = True  # not raised, so that the value's other variables are reported too
        self._problems.error(
            "spec.variable.required", message, _expression_position(scalar, reference.text), subject=shortened(reference.name)
        )

    def _inserted(self, value: str, reference: _Reference) -> str:
        if not is_text(value):
            message = f'the variable "{shortened(reference.name)}" is not valid UTF-8'
            raise _InterpolationError("spec.variable.encoding", message, reference.text, ENCODING_HINT)
        self._characters_left -= len(value)
        if self._characters_left < 0:
            message = f"interpolation adds more than {MAX_GROWTH_CHARACTERS} characters to this file"
            raise _InterpolationError("spec.limit.size", message, reference.text)
        return value


def _add_hazards(scalar: Scalar, hazards: tuple[Hazard, ...]) -> None:
    if hazards and len(scalar.hazards) < MAX_UNSET_WARNINGS:
        scalar.hazards = tuple(dict.fromkeys((*scalar.hazards, *hazards)))


def _parse(text: str, start: int, depth: int) -> tuple[_Template, int]:
    """Split `text`, from offset `start`, into literal strings and `${VAR}` references. Stop after the `}` that closes the
    enclosing expression, or at the end of the text. Return the parts and the end offset.
    """
    parts: list[str | _Reference] = []
    while found := _TOKEN.search(text, start):
        if found["end"] and depth == 0:
            parts.append(text[start : found.end()])
            start = found.end()
            continue
        parts.append(text[start : found.start()])
        start = found.end()
        if found["end"]:
            return tuple(parts), start
        if found["dollar"]:
            parts.append("$")
        elif found["name"]:
            parts.append(_Reference(found["name"], "", (), found[0]))
        elif found["braced"]:
            reference, start = _braced(text, found, depth)
            parts.append(reference)
        else:
            raise _InterpolationError(
                "spec.variable.syntax",
                f'"{shortened(text[found.start() : found.start() + 12])}" is not a valid variable reference',
                "$",
                "write $$ for a literal dollar sign",
            )
    if depth:
        raise _InterpolationError("spec.variable.syntax", 'unterminated "${"', "${", "add the missing }")
    return (*parts, text[start:]), len(text)


def _braced(text: str, found: re.Match[str], depth: int) -> tuple[_Reference, int]:
    opening = found[0]
    if depth >= MAX_NESTING:
        raise _InterpolationError(
            "spec.variable.syntax", f"variable expressions are nested more than {MAX_NESTING} levels deep", opening
        )
    if not found["operator"] and text[found.end() : found.end() + 1] != "}":
        message = f'"{shortened(text[found.start() : found.start() + 24])}" is not a valid variable expression'
        raise _InterpolationError(
            "spec.variable.syntax",
            message,
            opening,
            "use ${NAME}, ${NAME:-default}, ${NAME:?message} or ${NAME:+value}",
        )
    word, end = _parse(text, found.end(), depth + 1)
    return _Reference(found["braced"], found["operator"] or "", word, text[found.start() : end]), end


def _expression_position(scalar: Scalar, expression: str) -> Position:
    """Return the file position of a `${...}` expression in a YAML scalar, or the scalar's position if escapes or line folding
    hide it.
    """
    lines = scalar.source.lines
    for line in range(scalar.line, min(scalar.end_line + 1, len(lines))):
        column = lines[line].find(expression, scalar.column if line == scalar.line else 0)
        if column >= 0:
            return scalar.source.position(line, column, len(expression))
    return scalar.position()


def _is_valid_for_compose(text: str) -> bool:
    try:
        _parse(_LITERAL_DOLLAR.sub("$$", text), 0, 0)
    except _InterpolationError:
        return False
    return True
