"""The SOPS INI format: values in sections, with metadata in the `[sops]` section."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from stackd.security.sops.cipher import Value
from stackd.security.sops.document import PREFIX, Comment, FileFormat, Leaf, Obstacle, SopsDocument, damaged_error, flatten
from stackd.spec.nodes import SourceText

_DEFAULT_SECTION = "DEFAULT"
"""Section name for values that precede the first section header."""

_QUOTES = ('"""', "`", '"', "'")


def _read(source: SourceText) -> SopsDocument:
    text, at, heading = source.text, 0, _DEFAULT_SECTION
    leaves: list[Leaf] = []
    comments: list[Comment] = []
    section: dict[str, str] = {}
    section_start, section_spans, content_end = 0, [], -1
    while at < len(text):
        end = _line_end(text, at)
        line = text[at:end].strip()
        start = end - len(text[at:end].lstrip())
        if line.startswith("[") and "]" in line:
            if heading == PREFIX:
                section_spans.append((section_start, at))
            heading = line[1 : line.index("]")]
            _attach_to_section(comments, content_end, heading)
            content_end = end
            section_start = at - 1 if text[:at].endswith("\n\n") else at  # include the preceding blank line
        elif line.startswith((";", "#")):
            comment = line.lstrip(";# ")
            first = start + len(line) - len(comment)
            comments.append(Comment(comment, first, first + len(comment), ((heading,), ())))
        elif line:
            separators = [index for sign in "=:" if (index := text.find(sign, start, end)) >= 0]
            if not separators:
                raise damaged_error(source, at, "invalid INI line: missing =", "write NAME = VALUE, or [SECTION]")
            name, remainder = text[start : min(separators)].rstrip(), text[min(separators) + 1 : end]
            value, first, end = _parse_value(source, end - len(remainder.lstrip(" \t")))
            content_end = _line_end(text, end)
            if heading == PREFIX:
                section[name] = value.replace("\\n", "\n")
            else:
                leaves.append(Leaf((heading, name), value, first, end))
        at = end + 1 if text[end : end + 1] == "\n" else max(end, at + 1)  # the rest of the line may be a comment
    if heading == PREFIX:
        section_spans.append((section_start, len(text)))
    comments = [one for one in comments if not any(start <= one.start < stop for start, stop in section_spans)]
    section_text = "".join(text[start:stop].lstrip("\n") for start, stop in section_spans)
    obstacles = tuple(
        Obstacle(
            leaf, "SOPS would read this INI key under another name", "use a key name without quotes, other than a single dash"
        )
        for leaf in leaves
        if leaf.path[-1] == "-" or leaf.path[-1].startswith(('"', "`"))
    )
    return SopsDocument(source, tuple(leaves), tuple(comments), section, tuple(section_spans), section_text, obstacles)


def _attach_to_section(comments: list[Comment], since: int, heading: str) -> None:
    """Assign the comments after offset `since` to the section that follows them, as SOPS does."""
    index = len(comments) - 1
    while index >= 0 and comments[index].start > since:
        comments[index] = replace(comments[index], parent_paths=((heading,), *comments[index].parent_paths))
        index -= 1


def _line_end(text: str, start: int) -> int:
    end = text.find("\n", start)
    return len(text) if end < 0 else end


def _parse_value(source: SourceText, start: int) -> tuple[str, int, int]:
    """Parse the INI value at `start`, and return it with its start and end offsets, including any quotes."""
    text = source.text
    for quote in _QUOTES:
        if text.startswith(quote, start):
            inner = start + len(quote)
            end = text.find(quote, inner)
            if end >= 0 and (quote == '"""' or "\n" not in text[inner:end]):
                return text[inner:end], start, end + len(quote)
            if quote == '"""':
                raise damaged_error(source, start, "unterminated triple-quoted string")
    line = text[start : _line_end(text, start)]
    value = line[: min((index for sign in ";#" if (index := line.find(sign)) >= 0), default=len(line))].rstrip()
    return value, start, start + len(value)


def _format_plain(document: SopsDocument, leaf: Leaf, value: Value) -> str:
    text, quote = str(value).lower() if isinstance(value, bool) else str(value), _quote_of(document, leaf)
    return f"{quote}{text}{quote}" if quote else _quoted(text)


def _format_encrypted(document: SopsDocument, leaf: Leaf, text: str) -> str:
    """Format an encrypted value inside the quotes of its plaintext, so that decryption restores them."""
    quote = _quote_of(document, leaf)
    return f"{quote}{text}{quote}"


def _quote_of(document: SopsDocument, leaf: Leaf) -> str:
    """Return the quote that encloses a value in the file, or ""."""
    written = document.source.text[leaf.start : leaf.end]
    return next((quote for quote in _QUOTES if written == f"{quote}{leaf.value}{quote}"), "")


def _quoted(text: str) -> str:
    if "\n" in text or "`" in text:
        return f'"""{text}"""'
    return f"`{text}`" if ";" in text or "#" in text or text != text.strip() else text


def _format_section(values: Mapping[str, object]) -> str:
    """Format the metadata. Line breaks are written as they are, because SOPS 3.13.1 doesn't read `\\n` there."""
    lines = (f"{name} = {_quoted(value)}\n" for name, value in sorted(flatten(values).items()))
    return f"[{PREFIX}]\n{''.join(lines)}"


def _append_section(text: str, section: str) -> str:
    gap = "" if not text or text.endswith("\n\n") else "\n" if text.endswith("\n") else "\n\n"
    return f"{text}{gap}{section}"


INI = FileFormat("ini", _read, _format_plain, _format_encrypted, _format_section, _append_section)
