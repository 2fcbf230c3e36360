"""Splits a template into text and tokenized actions, like Go's text/template/parse/lex.go without `define`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

LEFT, RIGHT = "{{", "}}"
_SPACE = " \t\r\n"


class TemplateError(Exception):
    """Raised when a template cannot be parsed or rendered. The message starts with "template:"."""

    def __init__(self, text: str) -> None:
        super().__init__("template: " + text)


@dataclass(frozen=True, slots=True)
class Text:
    """Literal text outside of template actions."""

    text: str


@dataclass(frozen=True, slots=True)
class Token:
    """One token of a Go template action (`{{...}}`). `kind` is its type, such as "string", "field" or "pipe", and `glued` is
    True if no space precedes it.
    """

    kind: str
    text: str
    glued: bool


@dataclass(frozen=True, slots=True)
class Action:
    """The tokens between `{{` and `}}`. `text` is their source text."""

    text: str
    tokens: tuple[Token, ...]


_TOKEN = re.compile(
    r"""
      (?P<space>[ \t\r\n]+)
    | (?P<string>"(?:[^"\\\n]|\\.)*"|`[^`]*`)
    | (?P<number>[+-]?\d+(?:\.\d+)?\b)
    | (?P<field>\.[A-Za-z_]\w*)
    | (?P<variable>\$\w*)
    | (?P<name>[A-Za-z_]\w*)
    | (?P<dot>\.)
    | (?P<declare>:=|=)
    | (?P<pipe>\|)
    | (?P<comma>,)
    | (?P<open>\()
    | (?P<close>\))
    """,
    re.VERBOSE,
)


def pieces(template: str) -> Iterator[Text | Action]:
    """Yield the template's text and actions in order, dropping comments and the whitespace trimmed by `{{-` and `-}}`."""
    position, trim = 0, False
    while True:
        start = template.find(LEFT, position)
        text = template[position:] if start < 0 else template[position:start]
        if trim:
            text = text.lstrip(_SPACE)
        if start < 0:
            if text:
                yield Text(text)
            return
        inner, position = _inside(template, start + len(LEFT))
        if _trims_before(inner):
            text, inner = text.rstrip(_SPACE), inner[1:]
        trim = inner.endswith("-") and inner[-2:-1] in tuple(_SPACE)
        if trim:
            inner = inner[:-1]
        if text:
            yield Text(text)
        if not _is_comment(inner):
            yield Action(inner.strip(_SPACE), tuple(_tokens(inner)))


def _inside(template: str, start: int) -> tuple[str, int]:
    """Return the text inside the `{{...}}` action at `start`, and the offset after it. Strings and comments may contain
    braces.
    """
    comment = re.compile(r"(?:-[ \t\r\n])?[ \t\r\n]*/\*").match(template, start)
    position = start
    if comment:
        position = template.find("*/", comment.end())
        if position < 0:
            raise TemplateError("unclosed comment")
    while not template.startswith(RIGHT, position):
        if position >= len(template):
            raise TemplateError("unclosed action")
        quoted = _TOKEN.match(template, position) if template[position] in '"`' else None
        position = quoted.end() if quoted else position + 1
    return template[start:position], position + len(RIGHT)


def _trims_before(inner: str) -> bool:
    return inner.startswith("-") and inner[1:2] in tuple(_SPACE)


def _is_comment(inner: str) -> bool:
    return inner.strip(_SPACE).startswith("/*")


def _tokens(inner: str) -> Iterator[Token]:
    position, glued = 0, False
    while position < len(inner):
        found = _TOKEN.match(inner, position)
        if found is None or found.lastgroup is None:
            raise TemplateError(f"unexpected {inner[position]!r} in {{{{{inner}}}}}")
        if found.lastgroup == "space":
            glued = False
        else:
            yield Token(found.lastgroup, found[0], glued)
            glued = True
        position = found.end()
