"""Reports errors and warnings for a stack file key such as `services.web.image`, looking up its file, line and column."""

from __future__ import annotations

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import Located
from stackd.spec.hazards import Hazard


class PathProblems:
    """Collects errors and warnings from the checks of a parsed stack. Callers name a key such as `services.web.image`, and its
    file, line and column are looked up.
    """

    def __init__(self, problems: Problems, sources: SourceMap) -> None:
        self._problems = problems
        self._sources = sources

    @property
    def wants_hints(self) -> bool:
        return self._problems.wants_hints

    @property
    def form_is_wrong(self) -> bool:
        return self._problems.form_is_wrong

    def error(self, code: str, message: str, path: str, hint: str | None = None, *, subject: str = "") -> None:
        self._problems.meaning_error(code, message, self._sources.position(path), hint, key=path, subject=subject)

    def key_error(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        """Report an error that underlines the YAML key at `path` rather than its value, for a key that is not allowed or lacks
        a required child. If the key is absent, the error points to the start of the file.
        """
        self._problems.meaning_error(code, message, self._sources.key(path) or self._sources.start(), hint)

    def error_at(self, code: str, message: str, said: Located[object], hint: str | None = None, *, subject: str = "") -> None:
        self._problems.meaning_error(code, message, said.node.position(), hint, key=said.path, subject=subject)

    def warning(self, code: str, message: str, path: str, hint: str | None = None) -> None:
        self._problems.warning(code, message, self._sources.position(path), hint, key=path)

    def key_warning(self, code: str, message: str, path: str, hint: str | None = None, *, subject: str = "") -> None:
        self._problems.warning(code, message, self._sources.key(path), hint, key=path, subject=subject)

    def hazard(self, hazard: Hazard) -> None:
        """Report a hazard, and the warning that stands for it where no cluster is asked."""
        position = self._sources.position(hazard.key)
        self._problems.warning(hazard.code, hazard.message, position, hazard.hint, key=hazard.key, subject=hazard.subject)
        self._problems.hazards.append(hazard)

    def overriding_file(self, path: str) -> str:
        """Return the file that has a key, if the stack's first file lacks it, or else ""."""
        return self._sources.overriding_file(path)

    def place(self, path: str) -> tuple[str, int]:
        """Return the file and line of a stack file key such as `services.web`, for sorting items in the order in which they
        were written.
        """
        position = self._sources.key(path)
        return (position.file, position.line) if position else ("", 0)

    def line(self, said: Located[object]) -> int:
        """Return the stack file line of a value, so that an error about another value can cite it."""
        return said.node.line + 1
