"""Command-line options that configure how the cluster deploys from a git repository, such as the branch and credentials. Shared
by `source add`, `source update` and `cluster init`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from stackd.base.time import Duration
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.core.options import DURATION, normalize_host_paths, reject_empty

_OPTIONS = (
    click.option("--ref", metavar="REF", help="Branch, tag or commit (default: the repository's HEAD)."),
    click.option("--path", metavar="PATH", help="Directory inside the repository."),
    click.option(
        "--environment",
        metavar="NAME",
        callback=reject_empty,
        help="Environment, such as staging. Its files stack.NAME.yaml and .env.NAME are merged into each stack.",
    ),
    click.option("--suffix", metavar="TEXT", callback=reject_empty, help="Text to append to stack names, such as -staging."),
    click.option(
        "--after",
        metavar="SOURCE",
        callback=reject_empty,
        help=(
            "Deploy only commits that the git source SOURCE (such as staging) has deployed successfully, "
            "with the same image digests."
        ),
    ),
    click.option(
        "--after-time",
        type=DURATION,
        help="Time for which a commit must first stay healthy on the git source given by --after (default: 0).",
    ),
    click.option("--interval", type=DURATION, help="Interval between polls of the repository (default: 30s)."),
    click.option("--ssh-key", metavar="FILE", help="SSH private key without a passphrase. Requires --known-hosts."),
    click.option("--known-hosts", metavar="FILE", help="SSH host key of the server, as printed by `ssh-keyscan HOST`."),
    click.option("--token-file", metavar="FILE", help="File with the HTTPS password or token (- for stdin)."),
    click.option(
        "--username", metavar="NAME", help="Username for the token (default: the one in the URL, else a placeholder)."
    ),
    click.option(
        "--allow",
        "allowed",
        multiple=True,
        metavar="PATH",
        callback=normalize_host_paths,
        help=(
            "Host path that stacks from this repository may use; `host` allows all host access "
            "(repeatable; default: the cluster setting)."
        ),
    ),
    click.option(
        "--approval",
        type=click.Choice(("automatic", "manual")),
        help="Deploy commits automatically (default), or only after `stackd approve`.",
    ),
    click.option("--signers", metavar="FILE", help="Only deploy commits signed with one of the SSH or PGP keys in FILE."),
    click.option(
        "--on-failure",
        type=click.Choice(("keep", "revert")),
        help="Keep a commit that fails to deploy (default), or revert to the last successfully deployed commit.",
    ),
    click.option("--hook-secret-file", metavar="FILE", help="File with the webhook secret."),
    click.option("--ca", "authority", metavar="FILE", help="CA certificate (PEM) of a git server that uses a private CA."),
)

_NAMES = (
    "ref",
    "path",
    "environment",
    "suffix",
    "after",
    "after_time",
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
    """Add the options for deploying from a git repository (`--ref`, `--path`, credentials and so on) to a click command. The
    command receives those that the user set in one argument, `source_options`, a dict of PutSourceRequest fields.
    """

    @functools.wraps(command)
    def wrapper(*args: Any, **given: Any) -> Any:
        return command(*args, source_options=_request_fields(**{name: given.pop(name) for name in _NAMES}), **given)

    for option in reversed(_OPTIONS):
        wrapper = option(wrapper)
    return wrapper


def _request_fields(
    *,
    ref: str | None,
    path: str | None,
    environment: str | None,
    suffix: str | None,
    after: str | None,
    after_time: Duration | None,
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

    source_options: dict[str, Any] = {
        "ref": ref,
        "path": path,
        "interval_ns": interval,
        "environment": environment,
        "suffix": suffix,
    }
    source_options |= {"after": after, "after_time_ns": after_time}
    if allowed:
        source_options["allowed"] = allowed
    if approval:
        source_options["needs_approval"] = approval == "manual"
    if signers:
        source_options["signers"] = _read_text(signers)
        if not source_options["signers"].strip():
            raise click.BadParameter(
                f"{signers} contains no keys; use --no-signers to accept unsigned commits", param_hint="--signers"
            )
    if on_failure:
        source_options["reverts"] = on_failure == "revert"
    if ssh_key or known_hosts or token_file or username or authority or hook_secret_file:
        source_options["credentials"] = Credentials(
            ssh_key=_read_text(ssh_key),
            known_hosts=_read_text(known_hosts),
            user=username or "",
            token=_read_text(token_file).strip(),
            authority=_read_text(authority),
            hook=_read_text(hook_secret_file).strip(),
        )
    return {name: value for name, value in source_options.items() if value is not None}


def _read_text(path: str | None) -> str:
    if not path:
        return ""
    try:
        return read_file_or_stdin(path).decode()
    except UnicodeDecodeError:
        raise click.BadParameter(f"{path} is not a UTF-8 text file", param_hint="FILE") from None


def check_repository(url: str, source_options: dict[str, Any]) -> None:
    """Validate the repository URL and options locally, before any request is sent. Raises StackdError with a `source.*`
    code.
    """
    from stackd.gitops.credentials import NO_CREDENTIALS, check_credentials
    from stackd.gitops.remote import validate_path, validate_ref, validate_remote
    from stackd.gitops.signatures import validate_signers
    from stackd.spec.named_environment import NamedEnvironment

    check_credentials(source_options.get("credentials", NO_CREDENTIALS), validate_remote(url, allow_local=True))
    validate_ref(source_options.get("ref", ""))
    validate_path(source_options.get("path", ""))
    validate_signers(source_options.get("signers", ""))
    NamedEnvironment(source_options.get("environment", ""), source_options.get("suffix", "")).check()


def absolute_location(url: str) -> str:
    """Make a local repository path absolute, because the daemon has a different working directory. URLs are returned
    unchanged.
    """
    return str(Path(url).absolute()) if Path(url).exists() else url
