"""`stackd service-unit`: the daemon as a service of systemd, run by the stackd that this is typed with."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path

import click

from stackd.api.control.service import VERSION, VersionResponse
from stackd.api.node import LOCAL_NODE
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import socket_path
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.cli.commands.host.daemon import daemon
from stackd.cli.commands.host.systemd import ServiceManager
from stackd.cli.commands.host.unit_file import UNIT, options_in, program, unit_text, with_options
from stackd.cli.core.groups import LazyGroup
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example

START_SECONDS = 30.0
"""A daemon that doesn't answer after this time won't by itself."""
_LOOK_AGAIN_SECONDS = 0.1

_USER = click.option("--user", is_flag=True, help="A service of your own, without root.")
_ROOT = click.option(
    "--root",
    metavar="DIR",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="For the host that the tree in DIR will be, such as an image: nothing is started or ended.",
)


@click.group(
    cls=LazyGroup,
    commands_at={
        "install": "stackd.cli.commands.host.service_unit:install",
        "remove": "stackd.cli.commands.host.service_unit:remove",
    },
    epilog=example("stackd service-unit install", "stackd service-unit remove"),
)
def service_unit() -> None:
    """Run the daemon as a service of systemd."""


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
@click.option("--dry-run", is_flag=True, help="Print the unit, and change nothing.")
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS OF stackd daemon]")
@pass_invocation
def install(invocation: Invocation, user: bool, root: Path | None, dry_run: bool, options: tuple[str, ...]) -> None:
    """Start the daemon now, and whenever the host starts.

    The unit runs the stackd that this is typed with. Options of the daemon lie in a file beside it, and stay until others are
    given. Type it again at any time: after an upgrade it brings what is new in the unit.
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
        _refuse_second(invocation, data_dir, manager)
    is_new = _write(manager.unit, text, keep=True)
    if options:
        is_new |= _write(manager.options, environment)
    if root:
        manager.call("enable", UNIT)
        click.echo(f"{manager.unit} starts with the host.")
        return
    manager.call("daemon-reload")
    manager.call("enable", UNIT)
    manager.call("restart" if is_new else "start", UNIT)
    _wait_until_it_answers(invocation, data_dir, manager)
    click.echo(f"It starts with {'your session' if user else 'the host'}.")
    if user:
        click.echo("To have it run while you aren't logged in: loginctl enable-linger", err=True)


@click.command(epilog=example("stackd service-unit remove", "stackd service-unit remove --user"))
@_USER
@_ROOT
@pass_invocation
def remove(invocation: Invocation, user: bool, root: Path | None) -> None:
    """End the daemon, and start it no more.

    Tasks run on, and the node's state stays; `stackd down`, or `stackd cluster leave` in a cluster, removes them before.
    """
    manager = _manager(invocation, user, root)
    if not manager.unit.exists():
        click.echo(f"There is no {manager.unit}.")
        return
    manager.check()
    manager.call("disable", *(() if root else ("--now",)), UNIT)
    try:
        manager.unit.unlink()
    except OSError as error:
        raise _not_ours(manager.unit, error) from error
    if not root:
        manager.call("daemon-reload")
    click.echo(f"{manager.unit} is removed.")


def _manager(invocation: Invocation, user: bool, root: Path | None) -> ServiceManager:
    if user and root:
        raise click.UsageError("give either --user or --root, not both")
    return ServiceManager.of_user(invocation.environment) if user else ServiceManager.of_host(root)


def _data_dir(environment: str, manager: ServiceManager) -> Path | None:
    """The data directory that the daemon's options name. Raises click.UsageError where the daemon wouldn't take them."""
    try:
        options = options_in(environment)
    except ValueError as error:
        raise StackdError("cli.unit.file", f"STACKD_OPTIONS in {manager.options} can't be read: {error}") from error
    with daemon.make_context("stackd daemon", list(options)) as context:
        data_dir: Path | None = context.params["data_dir"]
    if data_dir and not data_dir.is_absolute():
        raise click.UsageError(
            f"a service starts in another directory, so name the whole path: --data-dir {data_dir.absolute()}"
        )
    return data_dir


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8", "surrogateescape")
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise _not_ours(path, error) from error


def _write(path: Path, text: str, *, keep: bool = False) -> bool:
    """Whether that changed the file. `keep`: what was there before stays beside it, as NAME~."""
    if _read(path) == text:
        return False
    fresh = path.with_name(f"{path.name}.new")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        fresh.write_text(text, "utf-8", "surrogateescape")
        if keep and path.exists():
            os.replace(path, f"{path}~")
        os.replace(fresh, path)
    except OSError as error:
        raise _not_ours(path, error) from error
    return True


def _not_ours(path: Path, error: OSError) -> StackdError:
    hint = f"as root: {' '.join(program(sys.argv[0], sys.executable))} service-unit ...; without root there is --user"
    return StackdError("cli.unit.file", f"{path}: {error.strerror}", hint=hint)


def _refuse_second(invocation: Invocation, data_dir: Path, manager: ServiceManager) -> None:
    """Raises Refused("cli.unit.second") if somebody has started a daemon there by hand: the service couldn't."""
    if manager.is_active():
        return
    try:
        pid = _ask(invocation, data_dir).pid
    except Unavailable:
        return
    hint = f"end it, its tasks go on: stackd down --keep-tasks --data-dir {data_dir}"
    raise Refused("cli.unit.second", f"a daemon that is no service runs on {data_dir} (pid {pid})", hint=hint)


def _wait_until_it_answers(invocation: Invocation, data_dir: Path, manager: ServiceManager) -> None:
    """Say which daemon runs, and what it waits for. Raises StackdError("cli.unit.silent")."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            answer = _ask(invocation, data_dir)
            break
        except Unavailable as error:
            if time.monotonic() > deadline:
                see = " ".join(("journalctl", *manager.scope, "--unit", UNIT))
                message = f"the service is started, but no daemon answers on {data_dir}"
                raise StackdError("cli.unit.silent", message, hint=f"its log says why: {see}") from error
        time.sleep(_LOOK_AGAIN_SECONDS)
    click.echo(f"stackd {answer.version} runs as a service (pid {answer.pid}, data in {answer.data_dir}).")
    with invocation.daemon() as client:
        if waits_for := client.call(LOCAL_NODE, Empty()).message:
            click.echo(waits_for, err=True)


def _ask(invocation: Invocation, data_dir: Path) -> VersionResponse:
    """Which daemon runs on `data_dir`. Raises Unavailable if none does."""
    invocation.host = f"unix://{socket_path(data_dir)}"
    with invocation.daemon() as client:
        return client.call(VERSION, Empty())
