"""What people say of a repository to follow: the same options wherever one is named."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from stackd.base.time import Duration
from stackd.cli.commands.objects.arguments import content_of
from stackd.cli.core.options import DURATION, entries

_OPTIONS = (
    click.option("--ref", metavar="REF", help="Branch, tag or commit (default: the repository's HEAD)."),
    click.option("--path", metavar="PATH", help="Directory inside the repository."),
    click.option("--interval", type=DURATION, help="Time between looks at it (default: 30s)."),
    click.option("--ssh-key", metavar="FILE", help="Private key that opens it, without a passphrase. Needs --known-hosts."),
    click.option("--known-hosts", metavar="FILE", help="The server's host key, as `ssh-keyscan HOST` prints it."),
    click.option("--token-file", metavar="FILE", help="File with the password or token for https; - reads it from stdin."),
    click.option("--username", metavar="NAME", help="Whose token that is (default: the name in the URL, else any)."),
    click.option(
        "--allow",
        "allowed",
        multiple=True,
        metavar="PATH",
        callback=entries,
        help="A path of hosts that its stacks may use, `host` for everything (repeatable; default: what the cluster allows).",
    ),
    click.option(
        "--approval",
        type=click.Choice(("automatic", "manual")),
        help="Whether commits are deployed at once (default) or after `stackd approve`.",
    ),
    click.option("--signers", metavar="FILE", help="Deploy only commits that one of these has signed (ssh or PGP keys)."),
    click.option(
        "--on-failure",
        type=click.Choice(("keep", "revert")),
        help="What becomes of a commit that fails: it stays (default), or the last one that had converged takes its place.",
    ),
    click.option("--hook-secret-file", metavar="FILE", help="File with the secret that the forge's webhook has."),
    click.option("--ca", "authority", metavar="FILE", help="Root certificate (PEM) of the server, if it is a private one."),
)

_NAMES = (
    "ref",
    "path",
    "interval",
    "ssh_key",
    "known_hosts",
    "token_file",
    "username",
    "authority",
    "hook_secret_file",
    "approval",
    "signers",
    "on_failure",
    "allowed",
)


def repository_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The options that go with `--git`; the command gets them as `said`, the fields of a PutSourceRequest that were named."""

    @functools.wraps(command)
    def saying(*args: Any, **given: Any) -> Any:
        return command(*args, said=_said(**{name: given.pop(name) for name in _NAMES}), **given)

    for option in reversed(_OPTIONS):
        saying = option(saying)
    return saying


def _said(
    *,
    ref: str | None,
    path: str | None,
    interval: Duration | None,
    ssh_key: str | None,
    known_hosts: str | None,
    token_file: str | None,
    username: str | None,
    authority: str | None,
    hook_secret_file: str | None,
    approval: str | None,
    signers: str | None,
    on_failure: str | None,
    allowed: tuple[str, ...],
) -> dict[str, Any]:
    from stackd.gitops.credentials import Credentials

    said: dict[str, Any] = {"ref": ref, "path": path, "interval_ns": interval}
    if allowed:
        said["allowed"] = allowed
    if approval:
        said["needs_approval"] = approval == "manual"
    if signers:
        said["signers"] = _text_of(signers)
        if not said["signers"].strip():
            raise click.BadParameter(f"{signers}: it names nobody; --no-signers lets everybody in", param_hint="--signers")
    if on_failure:
        said["reverts"] = on_failure == "revert"
    if ssh_key or known_hosts or token_file or username or authority or hook_secret_file:
        said["credentials"] = Credentials(
            ssh_key=_text_of(ssh_key),
            known_hosts=_text_of(known_hosts),
            user=username or "",
            token=_text_of(token_file).strip(),
            authority=_text_of(authority),
            hook=_text_of(hook_secret_file).strip(),
        )
    return {name: value for name, value in said.items() if value is not None}


def _text_of(path: str | None) -> str:
    if not path:
        return ""
    try:
        return content_of(path).decode()
    except UnicodeDecodeError:
        raise click.BadParameter(f"{path}: this is no text", param_hint="FILE") from None


def check_repository(url: str, said: dict[str, Any]) -> None:
    """Raise StackdError `source.*` for what can't be followed, before anything is asked for."""
    from stackd.gitops.credentials import NO_CREDENTIALS, check_credentials
    from stackd.gitops.remote import checked_path, checked_ref, checked_remote
    from stackd.gitops.signatures import checked_signers

    check_credentials(said.get("credentials", NO_CREDENTIALS), checked_remote(url, allow_local=True))
    checked_ref(said.get("ref", ""))
    checked_path(said.get("path", ""))
    checked_signers(said.get("signers", ""))


def typed_url(url: str) -> str:
    """The repository as the daemon finds it: a path on this host starts from the folder in which it was typed."""
    return str(Path(url).absolute()) if Path(url).exists() else url
