"""Parses the env files that a source's settings give to many stacks (design/stack-files). Pure.

Their values depend on no stack and no host: a line may refer only to earlier lines, and to the variables that stackd sets. So
a file is parsed once, however many stacks read it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache

from stackd.base.records import Pairs
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.commit_id import COMMIT_MARKER, COMMIT_VARIABLE
from stackd.spec.env.encrypted_variables import EncryptedVariables, is_encrypted_dotenv
from stackd.spec.env.interpolate import UNSET
from stackd.spec.load_context import SharedFile

CACHE_SIZE = 64
"""Maximum number of parsed lists of files that are kept. They hold no decrypted value."""


@dataclass(frozen=True, slots=True)
class _ParsedFiles:
    values: Mapping[str, str]
    origins: Mapping[str, str]
    encrypted: EncryptedVariables
    problems: Problems


class SharedVariables(Mapping[str, str]):
    """The shared variables of one stack. `origins` has the file of each.

    The stack gets the encrypted files only once it looks up one of their values, so the others don't depend on a key.
    """

    def __init__(self, parsed: _ParsedFiles, encrypted: EncryptedVariables) -> None:
        self.origins = parsed.origins
        self._parsed = parsed
        self._encrypted = encrypted

    def __getitem__(self, name: str) -> str:
        value = self._parsed.values[name]
        if self._parsed.encrypted.used_in(value):
            self._encrypted.adopt(self._parsed.encrypted)
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._parsed.values

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed.values)

    def __len__(self) -> int:
        return len(self._parsed.values)


def shared_variables(
    files: tuple[SharedFile, ...], given: Pairs, encrypted: EncryptedVariables, problems: Problems, *, is_from_git: bool
) -> SharedVariables:
    """Return the variables of `files` for the stack that has these `encrypted` variables, and add to its `problems`."""
    parsed = _parse(files, given, is_from_git)
    problems.assigned_hazards |= parsed.problems.assigned_hazards
    # An unset variable concerns only the stacks that use its line, and is a hazard of those.
    warnings = (warning for warning in parsed.problems.warnings() if warning.code != UNSET)
    for problem in (*filter(None, (file.error for file in files)), *parsed.problems.errors(), *warnings):
        problems.add(problem)
    return SharedVariables(parsed, encrypted)


@lru_cache(CACHE_SIZE)
def _parse(files: tuple[SharedFile, ...], given: Pairs, is_from_git: bool) -> _ParsedFiles:
    built_in = {COMMIT_VARIABLE: COMMIT_MARKER} if is_from_git else {}
    encrypted = EncryptedVariables(built_in)
    problems = Problems()
    if not files:
        return _ParsedFiles({}, {}, encrypted, problems)
    earlier = _parse(files[:-1], given, is_from_git)
    encrypted.adopt(earlier.encrypted)
    problems.assigned_hazards |= earlier.problems.assigned_hazards
    for problem in (*earlier.problems.errors(), *earlier.problems.warnings()):
        problems.add(problem)
    path, text = files[-1].path, files[-1].content
    known = {**earlier.values, **dict(given)}
    if is_encrypted_dotenv(text.text):
        # The slash tells its placeholders from those of a stack's own file with the same name.
        values = encrypted.read(text, f"/{path}", known, problems)
    else:
        values = dotenv.parse(text, {}, problems, as_compose=True, fallback=built_in | known)
    origins = {**earlier.origins, **dict.fromkeys(values, text.file)}
    return _ParsedFiles({**earlier.values, **values}, origins, encrypted, problems)
