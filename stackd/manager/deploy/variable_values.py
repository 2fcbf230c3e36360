"""Computes the values of a stack's encrypted variables, on the leader. No message quotes decrypted text."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.errors import Position, StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.placeholders import PLACEHOLDER, fill
from stackd.spec.load_context import FileText
from stackd.spec.resolve.contents import MAX_TOTAL_BYTES
from stackd.spec.stack.objects import VariableFile

MAX_DEPTH = 16
"""Maximum length of a chain of files in which each refers to a variable of the next."""


class OpenedFile(NamedTuple):
    """The variables of a decrypted file. Those in `incomplete` use an unset one."""

    values: Mapping[str, str]
    incomplete: frozenset[str]


OpenedFiles = dict[tuple[VariableFile, ...], OpenedFile]
"""The values of the files that one request has decrypted, so that stacks share that work. A key ends with the file, after the
earlier ones to which it may refer."""


class VariableValues:
    """Fills in the placeholders of one stack. A file is decrypted only if one of its encrypted values is needed."""

    def __init__(self, files: Sequence[VariableFile], decrypt: Callable[[bytes, str], bytes], opened: OpenedFiles) -> None:
        self._opened = opened
        self._files = {file.label: file for file in files}
        self._decrypt = decrypt
        self._values: dict[str, OpenedFile] = {}
        self._characters_left = MAX_TOTAL_BYTES

    def fill(self, text: str, depth: int = 0) -> str:
        """Return `text` with the values of its placeholders. Raises StackdError."""
        filled = fill(text, lambda found: self._lookup(found, depth))
        self._characters_left -= len(filled)
        if self._characters_left < 0:
            raise StackdError("spec.limit.files", f"the stack's encrypted variables exceed {MAX_TOTAL_BYTES} characters in all")
        return filled

    def incomplete_in(self, text: str) -> Iterator[tuple[str, str]]:
        """Yield the file and name of each variable in `text` whose own value uses an unset one. Raises StackdError."""
        for found in PLACEHOLDER.finditer(text):
            file = self._files.get(found["label"])
            if file is not None and found["name"] in self._values_of(file, 0).incomplete:
                yield file.path, found["name"]

    def check_not_empty(self) -> None:
        """Raise StackdError if the stack was loaded as if an empty variable had content."""
        for file in self._files.values():
            for name in file.not_empty:
                if not self._values_of(file, 0).values.get(name):
                    message = f"the encrypted value of {name} is empty, which `${{{name}:...}}` cannot tell without the key"
                    raise _error(file, message, f"give it a value, or write `{name}=` without quotes")

    def _lookup(self, found: re.Match[str], depth: int) -> str | None:
        file = self._files.get(found["label"])
        if file is None:
            return None
        value = self._values_of(file, depth).values.get(found["name"])
        if value is None:
            raise _error(file, f"the decrypted file doesn't set {found['name']}", "check the quotes on the lines above it")
        return value

    def _values_of(self, file: VariableFile, depth: int) -> OpenedFile:
        if file.label in self._values:
            return self._values[file.label]
        if depth > MAX_DEPTH:
            raise _error(file, f"variables refer to each other through more than {MAX_DEPTH} files", "write out the values")
        labels = list(self._files)
        key = tuple(replace(self._files[label], not_empty=()) for label in labels[: labels.index(file.label) + 1])
        if key not in self._opened:
            self._opened[key] = self._open(file, depth)
        self._values[file.label] = self._opened[key]
        return self._opened[key]

    def _open(self, file: VariableFile, depth: int) -> OpenedFile:
        problems = Problems()
        outer = _Filled(dict(file.outer), lambda text: self.fill(text, depth + 1))
        values = dotenv.parse(FileText(self._decrypt(file.data, file.path), file.path), outer, problems, as_compose=True)
        for problem in problems.errors():
            line = problem.position.line if problem.position else 0
            raise _error(file, f"Compose could not read the decrypted line ({problem.code})", "correct the line", line)
        incomplete = frozenset(name for name, value in problems.assigned_hazards if values.get(name) == value)
        return OpenedFile(values, incomplete)


class _Filled(Mapping[str, str]):
    """Variables whose placeholders are filled in when they are read."""

    def __init__(self, texts: Mapping[str, str], fill_text: Callable[[str], str]) -> None:
        self._texts = texts
        self._fill = fill_text

    def __getitem__(self, name: str) -> str:
        return self._fill(self._texts[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._texts)

    def __len__(self) -> int:
        return len(self._texts)


def _error(file: VariableFile, message: str, remedy: str, line: int = 0) -> StackdError:
    hint = f"run `stackd secret edit {shlex.quote(file.path)}`, and {remedy}"
    return StackdError("spec.env_file.bad", message, position=Position(file.path, line, 1 if line else 0), hint=hint)
