"""Parses `.env` files, which supply variables for interpolation, in the same way as Docker Compose.

    NAME=value  # a comment        an unquoted value ends at a space followed by #
    NAME="a ${OTHER}\\n"            double quotes support \\n \\r \\t \\\\ \\" \\$ and multiple lines
    NAME='as it is'                single quotes support only \\'
    export NAME: value             the same as the first line

Values are interpolated, except in single quotes. The outer environment takes precedence over earlier lines. Files listed under
`env_file` have this syntax only on request; by default their values are literal (`environment.py`).

python-dotenv is not used, because it reads `$B`, `A: 1` and `${B:?x}` differently from Compose.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.base.errors import Position, StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.env_file import warn_of_lookalike
from stackd.spec.env.interpolate import UNSET, Interpolation
from stackd.spec.hazards import Hazard
from stackd.spec.load_context import FileText, layered
from stackd.spec.nodes import Scalar, SourceText, shortened
from stackd.spec.yaml.decoding import decoded, lines_of

VARIABLES_FILE = ".env"

_NOTHING = re.compile(r"[ \t]*(?:#.*)?")
_NAME = re.compile(r"[ \t]*(?:export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*", re.ASCII)
_COMMENT = re.compile(r"[ \t]#.*")
_QUOTED = {
    '"': re.compile(r'"([^"\\]*(?:\\.[^"\\]*)*)"', re.DOTALL),
    "'": re.compile(r"'([^'\\]*(?:\\.[^'\\]*)*)'", re.DOTALL),
}
_ESCAPE = re.compile(r'\\([nrt\\"$])')
_COMPOSE_ESCAPE = re.compile(r'\\([abfnrtv\\"$])')
_ESCAPED = {"a": "\a", "b": "\b", "f": "\f", "v": "\v", "n": "\n", "r": "\r", "t": "\t", "$": "$$"}
"""Escape sequences in double quotes. An escaped dollar sign becomes `$$` because interpolation runs afterwards."""


def parse(
    text: FileText,
    environment: Mapping[str, str],
    problems: Problems,
    *,
    as_compose: bool = False,
    fallback: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Return the variables that a `.env` file sets, including those that are also in `environment`. With `as_compose`, a name
    without a value takes the one in `environment`, and a `$` that starts no variable is literal rather than an error.
    `fallback` has the variables that the file's own lines take precedence over.
    """
    if is_encrypted(text.text):
        hint = "keep labels plain; for variables, encrypt the plain file again with `stackd secret encrypt`"
        problems.error("spec.env_file.bad", "the file is encrypted with SOPS", Position(text.file), hint)
        return {}
    try:
        source = SourceText(text.file, "\n".join(lines_of(decoded(text.text, text.file))))
    except StackdError as error:
        problems.error("spec.env_file.bad", error.message, error.position or Position(text.file), error.hint)
        return {}
    if "\0" in source.text:
        problems.error(
            "spec.env_file.bad",
            "the file contains a NUL byte",
            Position(text.file),
            "remove it: environment variables cannot contain NUL bytes",
        )
        return {}
    return _Reader(source, environment, fallback or {}, problems, as_compose).read()


def statements(text: str) -> list[tuple[str, str]]:
    """Split a `.env` file into assignments and other lines, as written. Each comes with the name that it sets, or ""."""
    reader = _Reader(SourceText(VARIABLES_FILE, "\n".join(lines_of(text))), {}, {}, Problems(), as_compose=True)
    reader.read()
    return [(named["name"] if (named := _NAME.match(one)) else "", one) for one in reader.statements]


class _Reader:
    """Parser for one `.env` file."""

    def __init__(
        self,
        source: SourceText,
        environment: Mapping[str, str],
        fallback: Mapping[str, str],
        problems: Problems,
        as_compose: bool,
    ) -> None:
        self._as_compose = as_compose
        self._inherited = layered(environment, fallback) if as_compose else {}
        self._source = source
        self._text = source.text
        self._problems = problems
        self._line = 0
        self._line_start = 0
        self._found: dict[str, str] = {}
        self.statements: list[str] = []
        self._interpolation = Interpolation(layered(environment, self._found, fallback), problems, as_compose=as_compose)

    def read(self) -> dict[str, str]:
        while self._line_start <= len(self._text):
            end = self._line_end(self._line_start)
            if not _NOTHING.fullmatch(self._text, self._line_start, end):
                end = self._assignment(end)
            self.statements.append(self._text[self._line_start : end])
            self._line += 1 + self._text.count("\n", self._line_start, end)
            self._line_start = end + 1
        return self._found

    def _assignment(self, end: int) -> int:
        """Parse the `NAME=VALUE` on the current `.env` line, which ends at offset `end`. Return the offset of the end of its
        last line, since a quoted value may span several.
        """
        named = _NAME.match(self._text, self._line_start, end)
        if named is None:
            return self._report_error("is not of the form NAME=VALUE", "start comments with #", end)
        at = named.end()
        if at == end or self._text[at] == "#":
            if named["name"] in self._inherited:
                self._found[named["name"]] = self._inherited[named["name"]]
            return end
        if self._text[at] not in "=:":
            return self._report_error(f'has no = after the name "{shortened(named["name"])}"', "write NAME=VALUE", end)
        raw = self._text[at + 1 : end]
        at = end - len(raw.lstrip())
        if raw.lstrip()[:1] in ("'", '"'):
            return self._quoted(named["name"], at, end)
        self._set(named["name"], _COMMENT.sub("", raw).strip(), at, end)
        return end

    def _quoted(self, name: str, at: int, end: int) -> int:
        quote = self._text[at]
        found = _QUOTED[quote].match(self._text, at)
        if found is None:
            return self._report_error(
                f'has an unterminated quote in the value of "{shortened(name)}"', f"add the missing {quote}", end
            )
        end = self._line_end(found.end())
        if not _NOTHING.fullmatch(self._text, found.end(), end):
            hint = "put the whole value in quotes, or start a comment with #"
            return self._report_error(f'has unexpected text after the quoted value of "{shortened(name)}"', hint, end)
        if quote == "'":
            self._found[name] = found[1].replace("\\'", "'")
        else:
            escapes = _COMPOSE_ESCAPE if self._as_compose else _ESCAPE
            self._set(name, escapes.sub(lambda escape: _ESCAPED.get(escape[1], escape[1]), found[1]), at, found.end())
        return end

    def _set(self, name: str, value: str, start: int, end: int) -> None:
        """Interpolate a `.env` value, which spans `start` to `end` in the file, and assign it to its variable."""
        if self._as_compose:
            warn_of_lookalike(name, value, Position(self._source.file, self._line + 1, 1), self._problems)
        column = start - self._line_start
        last = self._line + self._text.count("\n", start, end)
        scalar = Scalar(self._source, self._line, column, max(len(value), 1), value, value, plain=True, end_line=last)
        self._interpolation.visit(scalar)
        self._found[name] = str(scalar.value)
        if scalar.hazards:
            hazards = tuple(self._of_assignment(hazard, name, value) for hazard in scalar.hazards)
            self._problems.assigned_hazards[name, self._found[name]] = hazards

    def _of_assignment(self, hazard: Hazard, name: str, value: str) -> Hazard:
        """Return the hazard of a value. An unset variable without braces isn't named, as it may be the end of a password."""
        if hazard.choices or f"${{{hazard.subject}}}" in value:
            return hazard
        message = (
            f"{self._source.file}:{self._line + 1}: a $ in the value of {shortened(name)} starts a variable that is not set"
        )
        choices = ("put the value in single quotes, if the $ is part of it", "set that variable")
        return Hazard(code=UNSET, subject=shortened(name), message=message, choices=choices)

    def _report_error(self, what: str, hint: str, end: int) -> int:
        line = self._text[self._line_start : end]
        column = len(line) - len(line.lstrip())
        position = self._source.position(self._line, column, len(line.strip()))
        self._problems.error("spec.env_file.bad", f"the line {what}", position, hint)
        return end

    def _line_end(self, start: int) -> int:
        end = self._text.find("\n", start)
        return len(self._text) if end < 0 else end
