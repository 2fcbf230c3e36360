"""Adds the backup target that a launch's answer names, and makes the first backup."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click

from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.api.transport.destination import selection_file
from stackd.api.views import VolumeView
from stackd.backup.repository import KEY, KEY_ID, Repository, is_location
from stackd.base.errors import Refused, StackdError
from stackd.base.records import pairs
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.volumes.backup_runs import back_up_each, format_backup, volumes_of_stack
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import warning_lines
from stackd.launch.backups import BACKUP, chosen_place, target_name
from stackd.util.files import write_atomic

_PASSWORD_FILE = "backup-password.txt"


def backup_steps(session: Session) -> dict[str, Callable[[], None]]:
    """Return the step that adds a new target, if the answer needs one. Raises Refused if a script would be asked for keys."""
    location = _new_location(session)
    if not location:
        return {}
    name = target_name(location, session.target.facts.backup_targets)
    if location.startswith("s3:") and not (session.interview.is_attended or session.options.dry_run):
        hint = f"run `stackd backup target add {name} {location} --credentials FILE`, and pass `--answer {BACKUP}={name}`"
        raise Refused("launch.unsettled", f"cannot back up to {location} without its access key", hint=hint)
    title = f"add the backup target {name} at {location}, with the password in {_password_file(session)}"
    return {title: partial(_add_target, session, name, location)}


def make_first_backup(session: Session, release: Release) -> None:
    """Back up each scheduled volume that has no backup yet, which shows now whether the target works. Raises StackdError."""
    scheduled = {f"{release.name}_{service.name}" for service in release.stack.spec.services if service.settings.backup}
    copies = [copy for copy in volumes_of_stack(session.target.facts.volumes, scheduled) if not _has_backup(copy)]
    if not copies:
        return
    click.echo("==> make the first backup")
    try:
        with session.invocation.daemon() as daemon:
            for result in back_up_each(session.invocation, daemon, copies):
                click.echo(format_backup(result))
    except StackdError as error:
        hint = "; ".join(filter(None, (error.hint, f"to try again, run `stackd volume backup {release.name}`")))
        raise StackdError(error.code, f"{release.name} is launched, but isn't backed up: {error.message}", hint=hint) from error
    session.target.refresh()


def backup_advice(session: Session, release: Release) -> list[str]:
    """Say what isn't backed up, and what opens the backups of a target that this run has added."""
    facts = session.target.facts
    lines = []
    if is_location(chosen_place(session.interview.findings)) and _password_file(session).exists():
        lines.append(f"Keep a safe copy of {_password_file(session)}: it opens the backups if the server is lost.")
    own = {volume.name for volume in facts.volumes if any(user.startswith(f"{release.name}_") for user in volume.used_by)}
    saved = {volume.name for volume in facts.volumes if _has_backup(volume)}
    if unsaved := sorted(own.union(release.volumes) - saved):
        remedy = "Start with `stackd backup target add --help`."
        if facts.backup_targets:
            remedy = f"`stackd volume backup {release.name}` makes a backup now."
        lines.append(f"Not backed up yet: {', '.join(unsaved)}. {remedy}")
    return lines


def _has_backup(volume: VolumeView) -> bool:
    return volume.backup is not None and volume.backup.at is not None


def _new_location(session: Session) -> str:
    place = chosen_place(session.interview.findings)
    targets = session.target.facts.backup_targets
    return "" if place in (*targets, *targets.values()) else place


def _password_file(session: Session) -> Path:
    return selection_file(session.invocation.environment).with_name(_PASSWORD_FILE)


def _add_target(session: Session, name: str, location: str) -> None:
    """Add a target with this computer's password. That is stored first and never replaced, so no backup is left unreadable."""
    path = _password_file(session)
    if not path.exists():
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomic(path, f"{secrets.token_urlsafe(24)}\n".encode(), mode=0o600, durable=True)
    variables = {}
    if location.startswith("s3:"):
        variables = {KEY_ID: click.prompt("Access key id"), KEY: click.prompt("Secret access key", hide_input=True)}
    repository = Repository(location=location, password=path.read_text().strip(), variables=pairs(variables))
    try:
        with session.invocation.daemon() as daemon:
            added = daemon.call(ADD_BACKUP_TARGET, AddTargetRequest(name=name, repository=repository))
    except StackdError as error:
        other = f"to use a target from `stackd backup target add`, or none, launch with `--answer {BACKUP}=NAME` or `=none`"
        error.hint = "; ".join(filter(None, (error.hint, other)))
        raise
    for line in warning_lines(added.warnings):
        click.echo(wrap(line))
    session.target.refresh()
