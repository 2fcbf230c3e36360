"""Keeps the variables that the user has typed until they are committed, so that a launch which stops doesn't lose them.

The cluster may have no key yet. So they are encrypted in the checkout's git directory, for a key beside the user's contexts.
"""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote

import click

from stackd.api.transport.destination import selection_file
from stackd.base.errors import StackdError
from stackd.cli.commands.launch.session import Session
from stackd.security import age
from stackd.util.files import write_atomic

_KEY_FILE = "launch-key.txt"


def keep_typed(session: Session, path: str, data: bytes) -> None:
    """Store the text for the future encrypted file `path`. A failure is only a warning, since this run still has the text."""
    key = _key_file(session)
    try:
        if not key.exists():
            key.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomic(key, f"{age.new_identity()}\n".encode(), mode=0o600, durable=True)
        recipient = age.recipient_of(key.read_text(errors="replace").strip())
        write_atomic(_copy_of(session, path), age.encrypt(data, recipient).encode(), mode=0o600, durable=True)
    except (OSError, StackdError) as error:
        click.echo(f"warning: cannot keep these values for another run with the key {key}: {error}")


def read_typed(session: Session, path: str) -> bytes | None:
    """Return the text that an earlier run has stored for `path`, or None."""
    copy = _copy_of(session, path)
    if not copy.exists():
        return None
    key = _key_file(session)
    try:
        data = age.decrypt([copy.read_text()], age.parse_identities(key.read_text()))
    except (OSError, UnicodeError, StackdError):
        data = None
    if data is None:
        click.echo(f"warning: cannot use the values that you typed earlier: {key} doesn't open {copy}")
    return data


def forget_typed(session: Session, path: str) -> None:
    _copy_of(session, path).unlink(missing_ok=True)


def _copy_of(session: Session, path: str) -> Path:
    return session.checkout.git_directory() / f"stackd-{quote(path, safe='')}"


def _key_file(session: Session) -> Path:
    return selection_file(session.invocation.environment).with_name(_KEY_FILE)
