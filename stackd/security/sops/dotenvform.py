"""The SOPS dotenv format: `NAME=value` lines, with metadata in variables that begin with `sops_`."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.security.sops.cipher import Value
from stackd.security.sops.document import PREFIX, Comment, Document, Form, Leaf, damaged, flattened
from stackd.spec.nodes import SourceText

_OWN = f"{PREFIX}_"


def _read(source: SourceText) -> Document:
    leaves: list[Leaf] = []
    comments: list[Comment] = []
    section: dict[str, str] = {}
    cuts: list[tuple[int, int]] = []
    at = 0
    for line in source.text.splitlines(keepends=True):
        start, at, text = at, at + len(line), line.rstrip("\r\n")
        name, equals, value = text.partition("=")
        if not text.strip():
            continue
        if text.startswith("#"):
            comments.append(Comment(text[1:], start + 1, start + len(text)))
        elif not equals:
            raise damaged(source, start, "invalid dotenv line: missing =", "write NAME=VALUE")
        elif name.startswith(_OWN):
            section[name.removeprefix(_OWN)] = _with_line_ends(value)
            cuts.append((start, at))
        else:
            leaves.append(Leaf((name,), _with_line_ends(value), start + len(name) + 1, start + len(text)))
    kept = "".join(source.text[start:end] for start, end in cuts)
    return Document(source, tuple(leaves), tuple(comments), section, tuple(cuts), kept)


def _with_line_ends(value: str) -> str:
    return value.replace("\\n", "\n")


def _one_line(value: str) -> str:
    return value.replace("\n", "\\n")


def _plain(document: Document, leaf: Leaf, value: Value) -> str:
    return _one_line(str(value).lower() if isinstance(value, bool) else str(value))


def _section(values: Mapping[str, object]) -> str:
    return "".join(f"{_OWN}{name}={_one_line(value)}\n" for name, value in sorted(flattened(values).items()))


def _attach(text: str, section: str) -> str:
    return f"{text}{'' if not text or text.endswith(chr(10)) else chr(10)}{section}"


DOTENV = Form("dotenv", _read, _plain, lambda document, leaf, text: text, _section, _attach)
