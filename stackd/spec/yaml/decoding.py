"""Detects the encoding of stack files and env files, and decodes them.

A byte order mark (BOM) determines the encoding. Without one, UTF-16 and UTF-32 are recognized by their zero bytes if the text
starts with ASCII (YAML 1.2, section 5.2). Everything else must be UTF-8, or it is rejected with the position and likely cause.
Legacy code pages are not guessed, because a wrong guess would silently change names and passwords.
"""

from __future__ import annotations

import codecs
import re

from stackd.base.errors import StackdError
from stackd.spec.nodes import SourceText

_BOMS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # starts with the UTF-16 BOM, so check it first
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_ZEROS = {"x000": "utf-32-le", "000x": "utf-32-be", "x0x0": "utf-16-le", "0x0x": "utf-16-be"}
"""Encodings by the pattern of zeros in the first four bytes, for text that starts with two ASCII characters."""

_LINE_END = re.compile(r"\r*\n|\r")
"""Matches a line ending. Converting Windows line endings a second time produces "\\r\\r\\n"."""

_KINDS = (
    (b"PK\x03\x04", "a zip archive or an office document"),
    (b"\x1f\x8b", "compressed"),
    (b"%PDF", "a PDF document"),
    (b"{\\rtf", "a rich text (RTF) document"),
    (b"\x7fELF", "a program"),
    (b"version https://git-lfs.github.com/spec/v1\n", "a Git LFS pointer"),
)
"""Magic numbers of files that are not plain text, or are only a placeholder, with their descriptions."""


def decoded(data: bytes, file: str) -> str:
    """Decode the bytes of a stack file or env file as UTF-8, UTF-16 or UTF-32, without any byte order mark. Raises StackdError
    `spec.yaml.encoding`, with a message that starts with "the file".
    """
    for beginning, kind in _KINDS:
        if data.startswith(beginning):
            raise StackdError("spec.yaml.encoding", f"the file is {kind}", hint="use a plain text file")
    encoding = encoding_of(data)
    try:
        return data.decode(encoding).lstrip("\ufeff")
    except UnicodeDecodeError as exc:
        raise _undecodable(exc, file) from exc


def lines_of(text: str) -> list[str]:
    """Split text into lines, accepting Unix, Windows and classic Mac line endings."""
    return _LINE_END.split(text)


def encoding_of(data: bytes) -> str:
    """Return the codec for a file's bytes. It decodes a byte order mark as a character."""
    marked = next((encoding for mark, encoding in _BOMS if data.startswith(mark)), None)
    return marked or _ZEROS.get("".join("x" if byte else "0" for byte in data[:4]), "utf-8")


def _undecodable(error: UnicodeDecodeError, file: str) -> StackdError:
    """Build an error that gives the undecodable byte, its position and the likely cause."""
    name, data, start = error.encoding.upper().removesuffix("-LE").removesuffix("-BE"), error.object, error.start
    source = SourceText(file, data.decode(error.encoding, "replace").lstrip("\ufeff"))
    position = source.place(len(data[:start].decode(error.encoding).lstrip("\ufeff")))
    if error.end == len(data) and error.reason in ("unexpected end of data", "truncated data"):
        message, hint = f"ends in the middle of a {name} character", "the file is truncated: copy it again"
    elif name != "UTF-8":
        message, hint = f"starts as {name} but continues in another encoding", "save it as UTF-8"
    else:
        message = f"is not valid UTF-8: line {position.line} contains the byte 0x{data[start]:02X}"
        hint = f"{_legacy_encoding_hint(data[start : start + 1])}save it as UTF-8"
    return StackdError("spec.yaml.encoding", f"the file {message}", position=position, hint=hint)


def _legacy_encoding_hint(byte: bytes) -> str:
    """Return the first half of the hint for a file that is not valid UTF-8. It shows which character the offending byte is in
    Windows-1252, the most common legacy encoding.
    """
    character = byte.decode("cp1252", "replace")
    if character == "\ufffd" or not character.isprintable():
        return "the file uses a legacy encoding: "
    return f'the file uses a legacy encoding (in Windows-1252 this byte is "{character}"): '
