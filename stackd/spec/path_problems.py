"""Reports problems by key path, using the source map to find their position in the file."""

from __future__ import annotations

from stackd.spec.document import Located
from stackd.spec.problems import Problems
from stackd.spec.source_map import SourceMap


class PathProblems:
    """Reports semantic problems in a stack document at the stack file position of a key path."""

    def __init__(self, problems: Problems, sources: SourceMap) -> None:
        self._problems = problems
        self._sources = sources

    @property
    def form_is_wrong(self) -> bool:
        return self._problems.form_is_wrong

    def error(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        self._problems.meaning_error(code, message, self._sources.position(path), hint)

    def key_error(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        """Report an error at a YAML key, because the key is not allowed or lacks a required child. Falls back to the start of
        the file.
        """
        self._problems.meaning_error(code, message, self._sources.key(path) or self._sources.start(), hint)

    def error_at(self, code: str, message: str, said: Located[object], hint: str | None = None) -> None:
        self._problems.meaning_error(code, message, said.node.position(), hint)

    def warning(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        self._problems.warning(code, message, self._sources.position(path), hint)

    def key_warning(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        self._problems.warning(code, message, self._sources.key(path), hint)

    def place(self, path: str) -> tuple[str, int]:
        """Return the file and line of a key path, for sorting in reading order."""
        position = self._sources.key(path)
        return (position.file, position.line) if position else ("", 0)

    def line(self, said: Located[object]) -> int:
        """Return the stack file line of a value, so that an error about another value can cite it."""
        return said.node.line + 1
