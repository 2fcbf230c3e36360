"""Puts values into a POSIX shell's script so that the shell neither expands nor splits them. Pure."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from stackd.spec.env.placeholders import PLACEHOLDER, fill

_SHELLS = frozenset({"sh", "bash", "ash", "dash", "ksh", "zsh"})
_SHORT_OPTIONS = re.compile(r"[-+][A-Za-z]+")
_TOKEN = re.compile(rf"""{PLACEHOLDER.pattern}|\\(?!\$\{{).|\$\(|<<+|(?<![^\s;])#|["'()`\n]""", re.ASCII | re.DOTALL)
_HERE_DOCUMENT = re.compile(r"""-?[ \t]*(?P<quote>["'\\]?)(?P<word>[A-Za-z_][\w-]*)""")
_EXPANDED = re.compile(r"[\\$`]")


def script_index(argv: Sequence[str]) -> int | None:
    """Return the index of the script in a command such as `tini -- bash -eo pipefail -c SCRIPT`, or None."""
    shell = next((index for index, word in enumerate(argv) if posixpath.basename(word) in _SHELLS), len(argv))
    has_script = False
    words = enumerate(argv[shell + 1 :], shell + 1)
    for index, word in words:
        if _SHORT_OPTIONS.fullmatch(word):
            has_script = has_script or "c" in word
            if "o" in word.lower():
                next(words, None)  # the name of the option
        elif not word.startswith("--"):
            return index if has_script else None
    return None


def fill_script(script: str, values: Mapping[str, str]) -> str:
    """Replace a script's placeholders with `values`, each quoted as its place requires. Raises StackdError."""
    quoters = _Scanner(script).scan()

    def quoted(found: re.Match[str]) -> str | None:
        if found[0] not in values or found.start() not in quoters:  # a comment needs no value
            return None
        return quoters[found.start()](values[found[0]])

    return fill(script, quoted)


@dataclass
class _Command:
    """The script or a command nested in it, with the character that ends it and the quote that is open in it."""

    end: str
    quote: str = ""


class _Scanner:
    """Follows a script's quotes, command substitutions, comments and here-documents."""

    def __init__(self, script: str) -> None:
        self._script = script
        self._at = 0
        self._commands = [_Command("")]
        self._documents: list[re.Match[str]] = []
        self._quoters: dict[int, Callable[[str], str]] = {}

    def scan(self) -> dict[int, Callable[[str], str]]:
        """Return the function that quotes a value, by the offset of its placeholder."""
        while token := _TOKEN.search(self._script, self._at):
            self._at = token.end()
            command = self._commands[-1]
            if token["name"]:
                self._quoters[token.start()] = partial(_as_word, command.quote, command.end == "`")
            elif token[0] == command.quote:
                command.quote = ""
            elif command.quote == "'":
                self._at = token.start() + 1  # a backslash escapes nothing here
            elif token[0] == command.end and not command.quote:
                self._commands.pop()
            elif token[0] == "`":
                self._commands.append(_Command("`"))
            elif token[0] == "$(":
                self._commands.append(_Command(")"))
            elif not command.quote:
                self._unquoted(token[0])
        return self._quoters

    def _unquoted(self, token: str) -> None:
        if token in ("'", '"'):
            self._commands[-1].quote = token
        elif token == "(":
            self._commands.append(_Command(")"))
        elif token == "#":
            self._skip_to("$")
        elif token == "<<" and (document := _HERE_DOCUMENT.match(self._script, self._at)):
            self._documents.append(document)
        elif token == "\n":
            self._read_documents()

    def _read_documents(self) -> None:
        for document in self._documents:
            start = self._at
            self._skip_to(rf"^\t*{document['word']}$")
            for found in PLACEHOLDER.finditer(self._script, start, self._at):
                self._quoters[found.start()] = str if document["quote"] else _escaped
        self._documents.clear()

    def _skip_to(self, pattern: str) -> None:
        found = re.compile(pattern, re.MULTILINE).search(self._script, self._at)
        self._at = found.end() if found else len(self._script)


def _as_word(open_quote: str, is_in_backticks: bool, value: str) -> str:
    word = shlex.quote(value)
    if word != value:
        word = f"{open_quote}{word}{open_quote}"
    return _escaped(word) if is_in_backticks else word


def _escaped(text: str) -> str:
    return _EXPANDED.sub(r"\\\g<0>", text)
