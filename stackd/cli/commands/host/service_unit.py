"""`stackd service-unit`: install or remove a systemd unit that runs the daemon from the current stackd installation."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from stackd.api.control.service import VERSION, VersionResponse
from stackd.api.node import LOCAL_NODE, LocalNodeView
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import socket_path
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.cli.commands.host.daemon import daemon
from stackd.cli.commands.host.systemd import ServiceManager
from stackd.cli.commands.host.unit_file import (
    SHUTDOWN_UNIT,
    UNIT,
    options_in,
    program,
    shutdown_unit_text,
    unit_text,
    with_options,
)
from stackd.cli.core.groups import LazyGroup
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example
from stackd.cli.wait.poll import poll_until
from stackd.packager.target import HOME
from stackd.util.files import write_atomic

START_SECONDS = 30.0
"""Maximum time to wait for the daemon to respond after its systemd unit starts."""

SLOW_START_SECONDS = 270.0
"""Additional wait for a daemon that hasn't failed, as on a busy host or with a long log to replay."""

CONNECT_SECONDS = 10.0
"""Time that a new daemon has to connect to a manager before the command reports that it is waiting."""

_POLL_INTERVAL_SECONDS = 0.1

_SLOW_POLL_INTERVAL_SECONDS = 2.0
"""Each poll opens a gRPC channel. On one slow core, frequent polls would take half of the CPU from the starting daemon."""

_USER = click.option("--user", is_flag=True, help="Use a systemd user service, which doesn't need root.")
_ROOT = click.option(
    "--root",
    metavar="DIR",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="Operate on the root file system in DIR, such as an image; nothing is started or stopped.",
)


@click.group(
    cls=LazyGroup,
    commands_at={
        "install": "stackd.cli.commands.host.service_unit:install",
        "remove": "stackd.cli.commands.host.service_unit:remove",
        "stop-tasks": "stackd.cli.commands.host.stop_tasks:stop_tasks",
    },
    epilog=example("stackd service-unit install", "stackd service-unit remove"),
)
def service_unit() -> None:
    """Manage the daemon's systemd service."""


@click.command(
    context_settings={"ignore_unknown_options": True},
    epilog=example(
        "stackd service-unit install",
        "stackd service-unit install --metrics-addr 10.0.0.1:9323",
        "stackd service-unit install --dry-run > stackd.service",
    ),
)
@_USER
@_ROOT
@click.option("--dry-run", is_flag=True, help="Print the daemon's unit file without installing it.")
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS OF stackd daemon]")
@pass_invocation
def install(invocation: Invocation, user: bool, root: Path | None, dry_run: bool, options: tuple[str, ...]) -> None:
    """Install the systemd service, enable it and start it.

    The unit runs this stackd executable. Daemon options are saved in a separate environment file, and are kept until you pass
    new ones. Run the command again after an upgrade to update the unit. A second unit, stackd-shutdown.service, stops the tasks
    when the host shuts down. The Debian package includes both units, so with that package only the options file is written.
    """
    manager = _manager(invocation, user, root)
    environment = _read(manager.options)
    if options:
        environment = with_options(environment, options)
    data_dir = _data_dir(environment, manager) or manager.data_dir
    text = unit_text(program(sys.argv[0], sys.executable), user=user)
    if dry_run:
        click.echo(text, nl=False)
        return
    manager.check()
    if not root:
        _check_no_manual_daemon(invocation, data_dir, manager)
    is_new = False
    if not _uses_packaged_units(manager):
        is_new = _write(manager.unit, text, keep=True)
        _write(manager.shutdown_unit, shutdown_unit_text(program(sys.argv[0], sys.executable), user=user), keep=True)
    if options:
        is_new |= _write(manager.options, environment)
    if root:
        manager.call("enable", UNIT)
        click.echo(f"Enabled {manager.unit} to start at boot.")
        return
    manager.call("daemon-reload")
    manager.call("enable", UNIT)
    manager.call("restart" if is_new else "start", UNIT)
    _wait_for_daemon(invocation, data_dir, manager)
    click.echo(f"The service starts at {'login' if user else 'boot'}.")
    if user:
        click.echo("To keep the daemon running while you are logged out, run: loginctl enable-linger", err=True)


@click.command(epilog=example("stackd service-unit remove", "stackd service-unit remove --user"))
@_USER
@_ROOT
@pass_invocation
def remove(invocation: Invocation, user: bool, root: Path | None) -> None:
    """Stop the daemon and remove the systemd service.

    Tasks keep running and the node's state is kept. To remove them, first run `stackd down`, or `stackd cluster leave` in a
    cluster. The units of the Debian package are disabled, and stay until the package is removed.
    """
    manager = _manager(invocation, user, root)
    if _uses_packaged_units(manager):
        manager.check()
        manager.call("disable", "--now", UNIT)
        manager.call("stop", SHUTDOWN_UNIT)
        click.echo(f"Stopped and disabled {UNIT}.")
        return
    if not manager.unit.exists():
        click.echo(f"{manager.unit} does not exist.")
        return
    manager.check()
    manager.call("disable", *(() if root else ("--now",)), UNIT)
    if manager.shutdown_unit.exists() and not root:
        manager.call("stop", SHUTDOWN_UNIT)
    try:
        manager.shutdown_unit.unlink(missing_ok=True)
        manager.unit.unlink()
    except OSError as error:
        raise _file_error(manager.unit, error) from error
    if not root:
        manager.call("daemon-reload")
    click.echo(f"Removed {manager.unit}.")


def _manager(invocation: Invocation, user: bool, root: Path | None) -> ServiceManager:
    if user and root:
        raise click.UsageError("specify either --user or --root, not both")
    return ServiceManager.for_user(invocation.environment) if user else ServiceManager.for_system(root)


def _uses_packaged_units(manager: ServiceManager) -> bool:
    """Return True if stackd runs from the Debian package and is managing this host's system-wide service, whose units the
    package provides.
    """
    return sys.prefix == HOME and not manager.scope


def _data_dir(environment: str, manager: ServiceManager) -> Path | None:
    """Return the `--data-dir` option found in `environment`, the text of the systemd unit's EnvironmentFile, or None. Raises
    click.UsageError if the daemon options in it are invalid.
    """
    try:
        options = options_in(environment)
    except ValueError as error:
        raise StackdError("cli.unit.file", f"cannot parse STACKD_OPTIONS in {manager.options}: {error}") from error
    with daemon.make_context("stackd daemon", list(options)) as context:
        data_dir: Path | None = context.params["data_dir"]
    if data_dir and not data_dir.is_absolute():
        raise click.UsageError(f"a service needs an absolute data directory: use --data-dir {data_dir.absolute()}")
    return data_dir


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8", "surrogateescape")
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise _file_error(path, error) from error


def _write(path: Path, text: str, *, keep: bool = False) -> bool:
    """Write `text` to `path`, and return True if the file changed. With `keep`, first copy the old file to a backup whose name
    ends in `~`.
    """
    if _read(path) == text:
        return False
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        if keep and path.exists():
            write_atomic(Path(f"{path}~"), path.read_bytes(), mode=path.stat().st_mode & 0o777)
        write_atomic(path, text.encode("utf-8", "surrogateescape"))
    except OSError as error:
        raise _file_error(path, error) from error
    return True


def _file_error(path: Path, error: OSError) -> StackdError:
    hint = f"run `{' '.join(program(sys.argv[0], sys.executable))} service-unit ...` as root, or use --user"
    return StackdError("cli.unit.file", f"{path}: {error.strerror}", hint=hint)


def _check_no_manual_daemon(invocation: Invocation, data_dir: Path, manager: ServiceManager) -> None:
    """Raise Refused("cli.unit.second") if a manually started daemon uses `data_dir`, which would prevent the service from
    starting.
    """
    if manager.is_active() or (running := _running_daemon(invocation, data_dir)) is None:
        return
    hint = f"stop that daemon first (tasks keep running): stackd down --keep-tasks --data-dir {data_dir}"
    raise Refused(
        "cli.unit.second", f"a daemon is already running on {data_dir} outside systemd (pid {running.pid})", hint=hint
    )


def _wait_for_daemon(invocation: Invocation, data_dir: Path, manager: ServiceManager) -> None:
    """Wait for the daemon to respond, then print its version and status. Raises StackdError("cli.unit.silent") on timeout."""
    response = poll_until(lambda: _running_daemon(invocation, data_dir), START_SECONDS, _POLL_INTERVAL_SECONDS)
    if response is None and manager.is_on_first_attempt():
        click.echo("The daemon is still starting.", err=True)
        response = poll_until(lambda: _running_daemon(invocation, data_dir), SLOW_START_SECONDS, _SLOW_POLL_INTERVAL_SECONDS)
    if response is None:
        command = " ".join(("journalctl", *manager.scope, "--unit", UNIT))
        message = f"the service started, but the daemon on {data_dir} is not responding"
        raise StackdError("cli.unit.silent", message, hint=f"check its log: {command}")
    click.echo(f"stackd {response.version} is running as a service (pid {response.pid}, data in {response.data_dir}).")
    with invocation.daemon() as client:
        poll_until(lambda: _is_settled(client.call(LOCAL_NODE, Empty())), CONNECT_SECONDS, _POLL_INTERVAL_SECONDS)
        if waits_for := client.call(LOCAL_NODE, Empty()).message:
            click.echo(waits_for, err=True)


def _is_settled(node: LocalNodeView) -> bool:
    """Return True if a node has finished starting: it is working, or it waits for the user, for example for an unlock key."""
    return not node.message or node.state in ("idle", "locked", "excluded")


def _running_daemon(invocation: Invocation, data_dir: Path) -> VersionResponse | None:
    """Return the version information of the local daemon that keeps its state in `data_dir`, or None if it doesn't respond."""
    invocation.host = f"unix://{socket_path(data_dir)}"
    try:
        with invocation.daemon() as client:
            return client.call(VERSION, Empty())
    except Unavailable:
        return None
