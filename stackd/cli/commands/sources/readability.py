"""Finds out whether a repository can be read: from this computer beforehand, and from the cluster once it is a source."""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import click

from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.cli.core.invocation import Daemon
from stackd.gitops.git.command import GitCommand
from stackd.gitops.git.credentials import Credentials, check_credentials
from stackd.gitops.git.hints import hint_for_git_error
from stackd.gitops.git.remote import Remote

_TIMEOUT_SECONDS = 60


def try_reading(remote: Remote, credentials: Credentials) -> StackdError | None:
    """Contact the repository as a manager would, and return the failure, if any."""
    check_credentials(credentials, remote)
    with tempfile.TemporaryDirectory(prefix="stackd-") as home:
        git = GitCommand(Path(home), remote, credentials, timeout_seconds=_TIMEOUT_SECONDS)
        with closing(git):
            git.configure()
            try:
                asyncio.run(git.run("ls-remote", "--", remote.url, "HEAD", options=("-C", home)))
            except StackdError as error:
                return error
    return None


def check_first_fetch(daemon: Daemon, name: str) -> None:
    """Have a new cluster poll its source. Raises StackdError if it can't read the repository."""
    with suppress(StackdError):  # the source records the cause, and errors in its files are for `status` to report
        daemon.call(SYNC, SyncRequest(source=name, only_news=True))
    for source in daemon.call(SOURCES, Empty()).items:
        if source.name != name:
            continue
        if source.error_code.startswith("source.ref."):  # the first push or tag may be yet to come
            click.echo(f"warning: the source {name} has nothing to deploy yet: {source.error}", err=True)
        if source.error_code.startswith("source.git."):
            message = f"the cluster is initialized, but its source {name} cannot read {source.location}: {source.error}"
            hint = hint_for_git_error(name, source.location, source.error_code, source.error)
            raise StackdError(source.error_code, message, hint=hint or f"correct it with `stackd source update {name}`")
