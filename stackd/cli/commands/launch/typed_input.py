"""Keeps the variables, answers and credentials that the user has typed, so that a launch which stops doesn't lose them.

The cluster may have no key yet. So they are encrypted in the checkout's git directory, for a key beside the user's contexts.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

import click

from stackd.api.transport.destination import selection_file
from stackd.base.errors import StackdError
from stackd.security import age
from stackd.util.files import write_atomic

_KEY_FILE = "launch-key.txt"


class TypedInput:
    """The stored texts of one checkout, by name. That of an env file has the name of its future encrypted file."""

    def __init__(self, git_directory: Path, environment: Mapping[str, str]) -> None:
        self._folder = git_directory
        self._key = selection_file(environment).with_name(_KEY_FILE)

    def keep(self, name: str, data: bytes) -> None:
        """Store a text. A failure is only a warning, since this run still has it."""
        try:
            if not self._key.exists():
                self._key.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                write_atomic(self._key, f"{age.new_identity()}\n".encode(), mode=0o600, durable=True)
            recipient = age.recipient_of(self._key.read_text(errors="replace").strip())
            write_atomic(self._path_of(name), age.encrypt(data, recipient).encode(), mode=0o600, durable=True)
        except (OSError, StackdError) as error:
            click.echo(f"warning: cannot keep these values for another run with the key {self._key}: {error}")

    def read(self, name: str) -> bytes | None:
        """Return the text that an earlier run has stored, or None."""
        copy = self._path_of(name)
        if not copy.exists():
            return None
        try:
            data = age.decrypt([copy.read_text()], age.parse_identities(self._key.read_text()))
        except OSError, UnicodeError, StackdError:
            data = None
        if data is None:
            click.echo(f"warning: cannot use the values that you typed earlier: {self._key} doesn't open {copy}")
        return data

    def forget(self, name: str) -> None:
        self._path_of(name).unlink(missing_ok=True)

    def _path_of(self, name: str) -> Path:
        return self._folder / f"stackd-{quote(name, safe='')}"
