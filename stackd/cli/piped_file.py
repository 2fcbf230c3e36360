"""The stack file that `-f -` reads from stdin. It counts as a file of the current directory."""

from __future__ import annotations

import sys
from pathlib import Path

from stackd.cli.stack_selection import SelectionError
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.load import MAX_BYTES

STDIN = "-"


class PipedFiles(DirectoryFiles):
    """The current directory, with the content of stdin under the name `STDIN`."""

    def __init__(self, piped: bytes) -> None:
        if not piped:
            raise SelectionError("cannot read the stack file: - means stdin, but nothing was piped in")
        super().__init__(Path(), confined=False)
        self._piped = piped

    def text(self, name: str) -> bytes:
        return self._piped if name == STDIN else super().text(name)


def read_stdin() -> bytes:
    """Return what was piped in, or nothing on a terminal. The loader reports excess bytes."""
    return b"" if sys.stdin is None or sys.stdin.isatty() else sys.stdin.buffer.read(MAX_BYTES + 1)
