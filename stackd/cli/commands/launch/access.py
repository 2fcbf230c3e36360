"""Finds the URL and the credentials with which the cluster can read the repository. The user's own are never sent."""

from __future__ import annotations

import asyncio
import re
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import click
from msgspec.structs import replace

from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.sources.git_options import read_text
from stackd.gitops.git.command import GitCommand
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials, check_credentials
from stackd.gitops.git.remote import Remote, repository_of, validate_remote

_TIMEOUT_SECONDS = 60
_TRIES = 3


class Access(NamedTuple):
    url: str
    credentials: Credentials


def find_access(session: Session) -> Access | None:
    """Return tested access to the repository, or None if an existing source keeps its own. Raises StackdError."""
    options = session.options
    credentials = Credentials(
        ssh_key=read_text(options.ssh_key),
        known_hosts=read_text(options.known_hosts),
        user=options.username or "",
        token=read_text(options.token_file).strip(),
        authority=read_text(options.authority),
    )
    if session.source and (session.is_deployed or credentials == NO_CREDENTIALS):
        return None
    url = options.git or re.sub(r"^(https?://)[^/]*@", r"\1", session.checkout.url)
    remote = validate_remote(url, allow_local=not options.server and session.invocation.is_local)
    if remote.protocol == "ssh" and not (credentials.ssh_key or options.git):
        remote = validate_remote(f"https://{repository_of(url)}.git", allow_local=False)
    failure = _try_reading(remote, credentials)
    for _ in range(_TRIES):
        if not failure or not session.interview.is_attended or remote.protocol not in ("http", "https"):
            break
        click.echo(f"The server couldn't read {remote.url}: {failure}")
        credentials = replace(credentials, token=click.prompt("Token that may read the repository", hide_input=True).strip())
        failure = _try_reading(remote, credentials)
    if failure:
        hint = "pass `--token-file FILE` with a token that may read it, or `--ssh-key FILE --known-hosts FILE`, or `--git URL`"
        raise Refused("launch.git", f"the server couldn't read {remote.url}: {failure}", hint=hint)
    return Access(remote.url, credentials)


def _try_reading(remote: Remote, credentials: Credentials) -> str:
    """Contact the repository as a manager would, and return the failure, or ""."""
    check_credentials(credentials, remote)
    if credentials != NO_CREDENTIALS and sys.platform != "linux":
        return ""  # git gets credentials through Linux's memory files, so elsewhere the first sync tests them
    with tempfile.TemporaryDirectory(prefix="stackd-") as home:
        git = GitCommand(Path(home), remote, credentials, timeout_seconds=_TIMEOUT_SECONDS)
        with closing(git):
            git.configure()
            try:
                asyncio.run(git.run("ls-remote", "--", remote.url, "HEAD", options=("-C", home)))
            except StackdError as error:
                return error.message
    return ""
