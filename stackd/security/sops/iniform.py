"""The SOPS INI format: values in sections, with metadata in the `[sops]` section."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.security.sops.cipher import Value
from stackd.security.sops.document import PREFIX, Comment, Document, Form, Leaf, damaged, flattened
from stackd.spec.nodes import SourceText

_TOP = "DEFAULT"
"""Section name for values that precede the first section header."""

_QUOTES = ('"""', "`", '"', "'")


def _read(source: SourceText) -> Document:
    text, at, heading = source.text, 0, _TOP
    leaves: list[Leaf] = []
    comments: list[Comment] = []
    section: dict[str, str] = {}
    section_start, cuts = 0, []
    while at < len(text):
        end = _line_end(text, at)
        line = text[at:end].strip()
        start = end - len(text[at:end].lstrip())
        if line.startswith("[") and "]" in line:
            if heading == PREFIX:
                cuts.append((section_start, at))
            heading = line[1 : line.index("]")]
            section_start = at - 1 if text[:at].endswith("\n\n") else at  # include the preceding blank line
        elif line.startswith((";", "#")):
            said = line.lstrip(";# ")
            first = start + len(line) - len(said)
            comments.append(Comment(said, first, first + len(said), ((heading,), ())))
        elif line:
            signs = [index for sign in "=:" if (index := text.find(sign, start, end)) >= 0]
            if not signs:
                raise damaged(source, at, "invalid INI line: missing =", "write NAME = VALUE, or [SECTION]")
            name, behind = text[start : min(signs)].rstrip(), text[min(signs) + 1 : end]
            value, first, end = _value(source, end - len(behind.lstrip(" \t")))
            if heading == PREFIX:
                section[name] = value.replace("\\n", "\n")
            else:
                leaves.append(Leaf((heading, name), value, first, end))
        at = end + 1 if text[end : end + 1] == "\n" else max(end, at + 1)  # the rest of the line may be a comment
    if heading == PREFIX:
        cuts.append((section_start, len(text)))
    comments = [one for one in comments if not any(start <= one.start < stop for start, stop in cuts)]
    kept = "".join(text[start:stop].lstrip("\n") for start, stop in cuts)
    return Document(source, tuple(leaves), tuple(comments), section, tuple(cuts), kept)


def _line_end(text: str, start: int) -> int:
    end = text.find("\n", start)
    return len(text) if end < 0 else end


def _value(source: SourceText, start: int) -> tuple[str, int, int]:
    """Parse the INI value at `start`, and return it with its start and end offsets, including any quotes."""
    text = source.text
    for quote in _QUOTES:
        if text.startswith(quote, start):
            inner = start + len(quote)
            end = text.find(quote, inner)
            if end >= 0 and (quote == '"""' or "\n" not in text[inner:end]):
                return text[inner:end], start, end + len(quote)
            if quote == '"""':
                raise damaged(source, start, "unterminated triple-quoted string")
    line = text[start : _line_end(text, start)]
    value = line[: min((index for sign in ";#" if (index := line.find(sign)) >= 0), default=len(line))].rstrip()
    return value, start, start + len(value)


def _plain(document: Document, leaf: Leaf, value: Value) -> str:
    return _quoted(str(value).lower() if isinstance(value, bool) else str(value))


def _quoted(text: str) -> str:
    if "\n" in text or "`" in text:
        return f'"""{text}"""'
    return f"`{text}`" if ";" in text or "#" in text or text != text.strip() else text


def _section(values: Mapping[str, object]) -> str:
    lines = (f"{name} = {_quoted(_one_line(value))}\n" for name, value in sorted(flattened(values).items()))
    return f"[{PREFIX}]\n{''.join(lines)}"


def _one_line(value: str) -> str:
    return value.replace("\n", "\\n")


def _attach(text: str, section: str) -> str:
    gap = "" if not text or text.endswith("\n\n") else "\n" if text.endswith("\n") else "\n\n"
    return f"{text}{gap}{section}"


INI = Form("ini", _read, _plain, lambda document, leaf, text: text, _section, _attach)
