"""`stackd backup`: manage the storage locations for volume backups, and resume schedules. Credentials are never printed."""

from __future__ import annotations

import shlex
import sys

import click

from stackd.api.control.backups import (
    ADD_BACKUP_TARGET,
    BACKUP_TARGETS,
    REMOVE_BACKUP_TARGET,
    RESUME_BACKUPS,
    AddTargetRequest,
    ResumeBackupsRequest,
    TargetRequest,
)
from stackd.api.control.restores import SKIP_BACKUP, StackRequest
from stackd.api.rpc.method import Empty
from stackd.backup.repository import KEY, KEY_ID, PASSWORD, Repository
from stackd.base.records import pairs
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.core.confirm import confirm, will_ask, yes_option
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import document, table, warning_lines
from stackd.cli.render.humanize import ago
from stackd.cli.render.lists import print_list
from stackd.cli.render.results import report, result_option
from stackd.engine.state.volumes.persistent_volumes import normalize_name


@click.group(
    cls=Group, epilog=example("stackd backup target add nas /mnt/nas/backups", "stackd volume backup shop_data --to nas")
)
def backup() -> None:
    """Manage backup targets and schedules.

    Use `stackd volume backup` to back up a volume, and `stackd cluster backup` to back up the cluster state.
    """


@backup.command(epilog=example("stackd backup resume shop_data"))
@click.argument("volumes", metavar="VOLUME...", nargs=-1, required=True)
@result_option
@host_option
@pass_invocation
def resume(invocation: Invocation, volumes: tuple[str, ...]) -> None:
    """Resume the scheduled backups of volumes.

    `stackd volume restore` and `volume abandon` pause them, so that a backup doesn't overwrite a restored database dump or
    displace good snapshots. Resume them once you have checked the data. A backup that was missed meanwhile is made at once.
    From then on, a rebuild restores this cluster's snapshots of the volumes, so don't run this on a trial rebuild.
    """
    with invocation.daemon() as daemon:
        for name in map(normalize_name, volumes):
            daemon.call(RESUME_BACKUPS, ResumeBackupsRequest(volume=name))
            report(name)


@backup.command(epilog=example("stackd backup skip shop"))
@click.argument("stack")
@result_option
@host_option
@pass_invocation
def skip(invocation: Invocation, stack: str) -> None:
    """Let a stack's update proceed without the backup that it waits for.

    That update can't be undone with `stackd rollback --with-data`. The audit log records who skipped the backup.
    """
    with invocation.daemon() as daemon:
        daemon.call(SKIP_BACKUP, StackRequest(name=stack))
    report(stack)


@backup.group(cls=Group, epilog=example("stackd backup target add nas /mnt/nas/backups", "stackd backup target ls"))
def target() -> None:
    """Manage directories, SFTP servers and S3 buckets for backups.

    Each target is a restic repository, encrypted with a password that the cluster stores encrypted.
    """


@target.command(
    epilog=example(
        "stackd backup target add nas /mnt/nas/backups < password",
        "stackd backup target add offsite s3:https://s3.example.com/backups --credentials offsite.env",
        "stackd backup target add office sftp:ann@office.example.com:/backups --ssh-key key --known-hosts hosts < password",
    )
)
@click.argument("name")
@click.argument("location", metavar="DIR|sftp:...|s3:...")
@click.option(
    "--credentials",
    metavar="FILE",
    help=f"File with {PASSWORD}=..., plus {KEY_ID}=... and {KEY}=... for S3 (- for stdin).",
)
@click.option(
    "--ssh-key", metavar="FILE", help="SSH private key for SFTP, without a passphrase (default: root's key on each node)."
)
@click.option("--known-hosts", metavar="FILE", help="SSH host key of the server, from `ssh-keyscan [-p PORT] HOST`.")
@click.option("--ca", metavar="FILE", help="CA certificate (PEM) of an S3 server that uses a private CA.")
@yes_option
@output_option("table", "json")
@host_option
@pass_invocation
def add(
    invocation: Invocation,
    name: str,
    location: str,
    credentials: str | None,
    ssh_key: str | None,
    known_hosts: str | None,
    ca: str | None,
    yes: bool,
) -> None:
    """Add a directory, SFTP server or S3 bucket as a backup target.

    The password encrypts the backups. Keep a copy outside the cluster, or the backups can't be read if the cluster is lost. A
    node tests the target first, and creates the repository if needed. A directory must be shared by all nodes (NFS); otherwise
    each node has separate backups. An existing name gets the new credentials and, after a question, the new location.
    """
    _confirm_new_location(invocation, name, location, yes=yes)
    given = _read_credentials(invocation, location, credentials)
    repository = Repository(
        location=location,
        password=given.pop(PASSWORD, ""),
        variables=pairs(given),
        ssh_key=_read_text(ssh_key),
        known_hosts=_read_text(known_hosts),
        authority=_read_text(ca),
    )
    with invocation.daemon() as daemon:
        one = daemon.call(ADD_BACKUP_TARGET, AddTargetRequest(name=name, repository=repository))
    if invocation.as_json:
        click.echo(document("BackupTarget", one))
    else:
        click.echo(f"{one.name}: {one.location} ({', '.join(one.credentials)})")
        for line in warning_lines(one.warnings):
            click.echo(line, err=True)


def _confirm_new_location(invocation: Invocation, name: str, location: str, *, yes: bool) -> None:
    """Ask before a target moves. A script isn't asked, and gets a warning. Raises Refused."""
    with invocation.daemon() as daemon:
        targets = daemon.call(BACKUP_TARGETS, Empty()).items
    old = next((target.location for target in targets if target.name == name), location)
    if old.rstrip("/") == location.rstrip("/"):
        return
    effect = f"the backups in {old} stay there, and no restore finds them until that is added under another name"
    if will_ask(invocation, yes=yes):
        confirm(invocation, f"{name} exists. If it moves to {location}, {effect}. Move it?", yes=yes)
    else:
        click.echo(f"warning: moving {name} to {location}: {effect}", err=True)


def _read_credentials(invocation: Invocation, location: str, credentials: str | None) -> dict[str, str]:
    """Return the credentials for a backup storage location as restic environment variables. They are read from the file
    `credentials`, from interactive prompts, or as a password on stdin.
    """
    if credentials is not None:
        try:
            words = shlex.split(text := _read_text(credentials), comments=True)
        except ValueError as error:
            raise click.BadParameter(f"{credentials}: {error}", param_hint="--credentials") from None
        found = (word.partition("=") for word in words if word != "export")
        given = {name: value for name, _, value in found}
        for name in (name for name, value in given.items() if f"{name}={value}#" in text):
            click.echo(f"warning: the value of {name} ends at its #; put it in single quotes to keep the rest", err=True)
        return given
    is_s3 = location.startswith("s3:")
    if invocation.interactive:
        given = {}
        if is_s3:
            given = {KEY_ID: click.prompt("Access key id", err=True)}
            given[KEY] = click.prompt("Secret access key", hide_input=True, err=True)
        click.echo("The password encrypts the backups. Keep a copy outside of the cluster.", err=True)
        given[PASSWORD] = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
        return given
    if is_s3 or sys.stdin.isatty():
        raise click.UsageError(
            "specify the credentials with --credentials FILE" + ("" if is_s3 else ", or pass the password on stdin")
        )
    return {PASSWORD: _read_text("-").rstrip("\r\n")}


def _read_text(path: str | None) -> str:
    return read_file_or_stdin(path).decode(errors="replace") if path else ""


@target.command(epilog=example("stackd backup target ls", "stackd backup target ls -o json"))
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List backup targets."""
    with invocation.daemon() as daemon:
        found = daemon.call(BACKUP_TARGETS, Empty()).items
    rows = [(one.name, one.location, ", ".join(one.credentials), ago(one.changed_at, invocation.now())) for one in found]
    headers = ("NAME", "LOCATION", "CREDENTIALS", "CHANGED")
    print_list(invocation, "BackupTargetList", found, lambda wide: table(headers, rows))


@target.command(epilog=example("stackd backup target rm nas"))
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@result_option
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Remove one or more backup targets and their credentials.

    The backups themselves are not deleted.
    """
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(REMOVE_BACKUP_TARGET, TargetRequest(name=name))
            report(name)
