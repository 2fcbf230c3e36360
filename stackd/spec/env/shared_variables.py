"""Parses the env files that a source's settings give to many stacks (design/stack-files). Pure.

Their values depend on no stack and no host: a line may refer only to earlier lines, and to the variables that stackd sets. So
a file is parsed once, however many stacks read it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache

from stackd.base.errors import Problem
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
    unreadable: tuple[Problem, ...] = ()

    @property
    def reported(self) -> tuple[Problem, ...]:
        """Return the problems of every stack that has the files. An unset variable is a hazard of those that use its line."""
        warnings = (warning for warning in self.problems.warnings() if warning.code != UNSET)
        return *self.unreadable, *self.problems.errors(), *warnings


class SharedVariables(Mapping[str, str]):
    """The shared variables of one stack. `origins` has the file of each.

    The stack gets the encrypted files only once it looks up one of their values, so the others don't depend on a key.
    """

    def __init__(
        self, files: tuple[SharedFile, ...], given: Pairs, encrypted: EncryptedVariables, *, is_from_git: bool
    ) -> None:
        self._given = given
        self._is_from_git = is_from_git
        self._parsed = _parse(files, given, is_from_git)
        self._encrypted = encrypted
        self._read: set[str] = set()
        self.origins = self._parsed.origins

    def add_problems_to(self, problems: Problems) -> None:
        problems.assigned_hazards |= self._parsed.problems.assigned_hazards
        for problem in self._parsed.reported:
            problems.add(problem)

    def reads_the_same_in(self, files: tuple[SharedFile, ...]) -> bool:
        """Return True if other versions of the files differ only in values that the stack hasn't looked up."""
        before = self._parsed
        after = _parse(files, self._given, self._is_from_git)
        if list(before.origins.items()) != list(after.origins.items()):  # hints and plans name other variables too
            return False
        if (before.reported, before.problems.assigned_hazards) != (after.reported, after.problems.assigned_hazards):
            return False
        values = ((before.values[name], after.values[name]) for name in self._read)
        return all(old == new and not before.encrypted.used_in(old) for old, new in values)

    def __getitem__(self, name: str) -> str:
        value = self._parsed.values[name]
        self._read.add(name)
        if self._parsed.encrypted.used_in(value):
            self._encrypted.adopt(self._parsed.encrypted)
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._parsed.values

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed.values)

    def __len__(self) -> int:
        return len(self._parsed.values)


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
    unreadable = tuple(file.error for file in files if file.error is not None)
    return _ParsedFiles({**earlier.values, **values}, origins, encrypted, problems, unreadable)
