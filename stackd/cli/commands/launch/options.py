"""The options of `stackd launch`."""

from __future__ import annotations

from dataclasses import dataclass

from stackd.base.time import Duration
from stackd.cli.servers.options import InstallOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchOptions:
    """The values of the command line. The command's help describes each."""

    server: str
    install: InstallOptions
    files: tuple[str, ...]
    name: str
    profiles: tuple[str, ...]
    domain: str
    env_files: tuple[str, ...]
    answers: tuple[str, ...]
    acme_email: str
    git: str
    token_file: str | None
    username: str | None
    ssh_key: str | None
    known_hosts: str | None
    authority: str | None
    recovery_key: str
    webhook: bool | None
    timeout: Duration
    show_all: bool
    dry_run: bool
    yes: bool
