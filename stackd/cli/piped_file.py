"""The stack file that `-f -` reads from stdin. It counts as a file of the current directory."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from stackd.gitops.directory import DirectoryFiles
from stackd.spec.load import MAX_BYTES

STDIN = "-"


class PipedFiles(DirectoryFiles):
    """The current directory, with the content of stdin under the name `STDIN`."""

    def __init__(self) -> None:
        super().__init__(Path(), confined=False)
        self._piped = _read_stdin()

    def text(self, name: str) -> bytes:
        return self._piped if name == STDIN else super().text(name)


def _read_stdin() -> bytes:
    """Read stdin once for each command, which may load the stack several times. The loader reports excess bytes."""
    ctx = click.get_current_context()
    if __name__ not in ctx.meta:
        ctx.meta[__name__] = b"" if sys.stdin is None or sys.stdin.isatty() else sys.stdin.buffer.read(MAX_BYTES + 1)
    if not ctx.meta[__name__]:
        raise click.UsageError("cannot read the stack file: - means stdin, but nothing was piped in", ctx)
    return bytes(ctx.meta[__name__])
