"""Finds the URL and the credentials with which the cluster can read the repository. The user's own are never sent."""

from __future__ import annotations

import hashlib
import os
import re
from typing import NamedTuple
from urllib.parse import urlsplit

import click
import msgspec
from msgspec.structs import replace

from stackd.api.views import SourceView
from stackd.base.errors import Refused
from stackd.cli.commands.launch.deploy_key import new_deploy_key, trusted_host_keys
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.sources.git_options import read_text
from stackd.cli.commands.sources.readability import try_reading
from stackd.cli.core.width import wrap
from stackd.cli.ssh_remotes import SshRemote
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials, token_user
from stackd.gitops.git.remote import repository_of, validate_remote

_TRIES = 3

_TOKEN_USERS = {"bitbucket.org": ("x-token-auth", "x-bitbucket-api-token-auth")}
"""The user names that a git host requires for its kinds of tokens. Others accept any."""


class Access(NamedTuple):
    url: str
    credentials: Credentials


def find_access(session: Session) -> Access | None:
    """Return tested access to the repository, or None if an existing source keeps its own. Raises StackdError."""
    options = session.options
    given = Credentials(
        ssh_key=read_text(options.ssh_key),
        known_hosts=read_text(options.known_hosts),
        user=options.username or "",
        token=read_text(options.token_file).strip(),
        authority=read_text(options.authority),
    )
    if session.source and not _replaces_credentials(session, session.source, given):
        return None
    url = options.git or re.sub(r"^(https?://)[^/]*@", r"\1", session.checkout.url)
    if session.source and session.is_deployed and not given.ssh_key:
        url = options.git or session.source.location
    remote = validate_remote(url, allow_local=not options.server and session.invocation.is_local)
    over_ssh = SshRemote.parse(options.git or session.checkout.url)
    if over_ssh and given.ssh_key:
        access = _with_deploy_key(session, over_ssh, given)
    elif remote.protocol == "ssh" and not (given.ssh_key or options.git):
        web_url = over_ssh.https_url() if over_ssh else f"https://{repository_of(url)}.git"
        access = Access(web_url, replace(given, known_hosts=""))
    else:
        access = Access(remote.url, given)
    tested, failure = _test(access)
    if failure and not (given.token or given.ssh_key) and (kept := session.typed.read(_kept_name(session))):
        tested, failure = _test(msgspec.json.decode(kept, type=Access))
    if failure and session.interview.is_attended and access.url.startswith("https://"):
        tested, failure = _ask(session, Access(access.url, given), over_ssh, failure)
    if failure:
        hint = (
            "pass `--token-file FILE` with a token that may read it, and `--username NAME` if the token has one; "
            "or a deploy key, with `--ssh-key FILE --known-hosts FILE`; or `--git URL`"
        )
        raise Refused("launch.git", f"the server couldn't read {tested.url}: {failure}", hint=hint)
    if session.source and tested.credentials.token:  # otherwise the source would keep the user name of its former token
        user = token_user(tested.credentials, validate_remote(tested.url, allow_local=False))
        return Access(tested.url, replace(tested.credentials, user=user))
    return tested


def forget_access(session: Session) -> None:
    """Delete the copy of what the user has typed, once the cluster has it."""
    session.typed.forget(_kept_name(session))


def _kept_name(session: Session) -> str:
    url = session.options.git or session.checkout.url
    return f"access-{hashlib.sha256(os.fsencode(url)).hexdigest()[:16]}"


def _replaces_credentials(session: Session, source: SourceView, given: Credentials) -> bool:
    """Return True if an existing source is to get new credentials. One that deploys and can fetch keeps its own."""
    has_login = bool(given.token or given.ssh_key)
    if source.error_code != "source.git.failed":
        return has_login and not session.is_deployed
    if has_login:
        return True
    click.echo(wrap(f"The source {source.name} can't read {source.location}: {source.error}"))
    if session.interview.is_attended:
        return click.confirm("Give it another token or key?", default=True)
    click.echo("To replace its credentials, pass --token-file FILE or --ssh-key FILE.")
    return given != NO_CREDENTIALS and not session.is_deployed


def _ask(session: Session, given: Access, over_ssh: SshRemote | None, failure: str) -> tuple[Access, str]:
    """Ask for a token or a deploy key until one works. Return the last access, and its failure or ""."""
    access = given
    question = "Token that may read the repository"
    if over_ssh:
        question += ", or Enter to create a deploy key"
    for attempt in range(_TRIES):
        click.echo(f"The server couldn't read {access.url}: {failure}")
        token = click.prompt(question, hide_input=True, default="" if over_ssh else None, show_default=False).strip()
        if over_ssh and not token:
            return _ask_for_deploy_key(session, over_ssh, given.credentials)
        user = given.credentials.user
        if attempt:
            user = click.prompt("Its user name, if it has one", default=user, show_default=bool(user)).strip()
        access, failure = _test(Access(given.url, replace(given.credentials, token=token, user=user, known_hosts="")))
        if not failure:
            break
    if not failure and not session.options.dry_run:
        session.typed.keep(_kept_name(session), msgspec.json.encode(access))
    return access, failure


def _ask_for_deploy_key(session: Session, remote: SshRemote, given: Credentials) -> tuple[Access, str]:
    private, public = new_deploy_key()
    access = _with_deploy_key(session, remote, Credentials(ssh_key=private, known_hosts=given.known_hosts))
    click.echo(f"In the repository's settings, add this deploy key, without write access:\n\n{public}\n")
    for _ in range(_TRIES):
        click.prompt("Press Enter once it is added", default="", show_default=False)
        _, failure = _test(access)
        if not failure:
            session.typed.keep(_kept_name(session), msgspec.json.encode(access))  # also in a dry run: there is no other copy
            break
        click.echo(f"The key doesn't work yet: {failure}")
    return access, failure


def _with_deploy_key(session: Session, remote: SshRemote, credentials: Credentials) -> Access:
    known_hosts = credentials.known_hosts or trusted_host_keys(remote)
    return Access(session.options.git or remote.ssh_url, replace(credentials, known_hosts=known_hosts))


def _test(access: Access) -> tuple[Access, str]:
    """Return the access with the user name that its token needs, and its failure or ""."""
    remote = validate_remote(access.url, allow_local=True)
    credentials = access.credentials
    if not credentials.token:  # `--username` is for a token that is yet to be typed
        credentials = replace(credentials, user="")
    users: tuple[str, ...] = (credentials.user,)
    if credentials.token and not credentials.user:
        users += _TOKEN_USERS.get(urlsplit(remote.url).netloc, ())
    for user in users:
        credentials = replace(credentials, user=user)
        failure = try_reading(remote, credentials)
        if failure is None:
            break
    return Access(remote.url, credentials), failure.message if failure else ""
