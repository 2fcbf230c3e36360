"""Reads the files that a stack file refers to, such as included files and env files."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import Located
from stackd.spec.files import Files


class SideFiles:
    """The side files of one stack. `paths` are those to watch for changes, including missing ones, which may appear later."""

    def __init__(self, files: Files, problems: Problems) -> None:
        self.paths: set[str] = set()
        self._files = files
        self._problems = problems
        self._contents: dict[str, bytes | None] = {}

    def read(self, path: str, located: Located[object]) -> bytes | None:
        """Read a file, or report an error at the first reference to it (`located`) and return None."""
        if path not in self._contents:
            self.paths.add(path)
            self._contents[path] = None
            try:
                self._contents[path] = self._files.read(path)
            except StackdError as error:
                message = f"{located.path}: {error.message}"
                position = located.node.position()
                self._problems.error(error.code, message, position, error.hint, key=located.path, subject=error.subject)
        return self._contents[path]

    def read_optional(self, path: str) -> bytes | None:
        self.paths.add(path)
        try:
            return self._files.read(path)
        except StackdError:
            return None
