"""Puts each value of an env file on one line, as SOPS needs it, and restores the line breaks after decryption. Pure.

A comment marks each value that had several lines. It holds nothing of the value, and Compose reads the same from both forms, so
it needs neither encryption nor the checksum (design/stack-files).
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator

from stackd.spec.yaml.decoding import lines_of

_MARK = "# stackd: the next value has several lines, quoted with "
_MARKED = re.compile(
    rf"""^{_MARK}(?P<quote>["'])\r?\n(?P<name>[^=\n]+)=(?P<quoted>"(?:[^"\\\n]|\\.)*+")""",
    re.MULTILINE,
)
_STATEMENT = re.compile(
    r"""^[ \t]*(?:\#.*|(?P<export>export[ \t]+)?(?P<name>[\w.\[\]-]+)[ \t]*"""
    r"""(?:(?P<sign>[=:])(?:[ \t]*(?P<quoted>(?s:"(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+')))?(?P<rest>.*)|\#.*)?)\r*$""",
    re.ASCII | re.MULTILINE,
)
_COMMENT = re.compile(r"[ \t]#.*")
_ESCAPE_OR_BREAK = re.compile(r"\\.|[\r\n]", re.DOTALL)
_ESCAPE = re.compile(r"\\(.)")
_BREAKS = {"n": "\n", "r": "\r"}
_LONE_RETURN = re.compile(r"\r(?![\r\n])")


def on_single_lines(text: str) -> str:
    """Rewrite an env file with one NAME=VALUE or comment on each line.

    An empty value loses its quotes, so that it is visibly empty after encryption. Invalid lines stay as they are.
    """
    folded = _STATEMENT.sub(_on_single_line, _LONE_RETURN.sub("\n", text))
    return "\n".join(lines_of(folded)).rstrip("\n") + "\n"


def with_comments_apart(text: str, names: Container[str]) -> str:
    """Move the comment after each value of `names` to the next line, where it is encrypted although the value isn't."""

    def move_comment(statement: re.Match[str]) -> str:
        if statement["name"] not in names or statement["rest"] is None:
            return statement[0]
        comment = re.search("#.*" if statement["quoted"] else _COMMENT, statement["rest"])
        if comment is None:
            return statement[0]
        end = statement.start("rest") + comment.start()
        return f"{text[statement.start() : end].rstrip()}\n{comment[0].strip()}"

    return _STATEMENT.sub(move_comment, text)


def with_line_breaks(text: str) -> str:
    """Give the values that `on_single_lines` has marked their line breaks and quotes back."""
    return _MARKED.sub(_on_several_lines, text)


def names_with_several_lines(text: str) -> list[str]:
    """Return the variables of a plain env file whose quoted value continues on the next line."""
    return [statement["name"] for statement in _statements(text) if "\n" in (statement["quoted"] or "")]


def inexact_variables(text: str) -> Iterator[tuple[str, str]]:
    """Yield each variable that would come back in another form, with the difference."""
    for statement in _statements(text):
        name = statement["name"]
        quoted = statement["quoted"] or ""
        if statement["sign"] is None:
            yield name, "it has no =, and becomes a comment"
        elif statement["sign"] == ":":
            yield name, "its : becomes ="
        elif "\n" in quoted and _unfold(_fold(quoted), quoted[0]) != quoted:
            yield name, "it has both line breaks and backslashes, which a mounted file spells differently"


def _statements(text: str) -> Iterator[re.Match[str]]:
    return (found for found in _STATEMENT.finditer(_LONE_RETURN.sub("\n", text)) if found["name"])


def _on_single_line(statement: re.Match[str]) -> str:
    if statement["name"] is None:
        return statement[0].lstrip()
    name = f"export {statement['name']}" if statement["export"] else statement["name"]
    rest = statement["rest"]
    if rest is None:
        return f"# {statement[0].lstrip()}"  # it would take its value from the shell
    quoted = statement["quoted"] or ""
    if not quoted[1:-1] and not _COMMENT.sub("", rest).strip():
        return f"{name}=\n{rest.strip()}".rstrip()
    if "\n" in quoted:
        return f"{_MARK}{quoted[0]}\n{name}={_fold(quoted)}{rest}"
    return f"{name}={quoted}{rest}"


def _on_several_lines(marked: re.Match[str]) -> str:
    quoted = _unfold(marked["quoted"], marked["quote"])
    if _fold(quoted) != marked["quoted"]:
        return marked[0]  # another program has edited the value, and these quotes would change its meaning
    return f"{marked['name']}={quoted}"


def _fold(quoted: str) -> str:
    """Write a quoted value on one line, in double quotes."""
    if quoted.startswith("'"):
        escaped = re.sub(r'[\\"$]', r"\\\g<0>", quoted[1:-1].replace("\\'", "'"))
        quoted = f'"{escaped}"'
    return _ESCAPE_OR_BREAK.sub(_escaped_break, quoted)


def _escaped_break(found: re.Match[str]) -> str:
    """Write a line break in double quotes as an escape. A backslash before it is literal, and so is doubled."""
    if found[0][-1] not in "\r\n":
        return found[0]
    return found[0].encode("unicode_escape").decode()


def _unfold(folded: str, quote: str) -> str:
    """Write a value that is in double quotes with real line breaks, and enclose it in `quote`."""
    if quote == '"':
        return _ESCAPE.sub(lambda escape: _BREAKS.get(escape[1], escape[0]), folded)
    value = _ESCAPE.sub(lambda escape: _BREAKS.get(escape[1], escape[1]), folded[1:-1])
    return "'" + value.replace("'", "\\'") + "'"
