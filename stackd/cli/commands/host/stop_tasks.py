"""`stackd service-unit stop-tasks`: stop the node's tasks gracefully before the host shuts down."""

from __future__ import annotations

from pathlib import Path

import click

from stackd.api.node import STOP_TASKS, StopTasksProgress
from stackd.api.rpc.method import Empty
from stackd.api.transport.paths import default_data_dir, socket_path
from stackd.base.errors import StackdError, Unavailable
from stackd.cli.commands.host.daemon import DATA_DIR, daemon
from stackd.cli.commands.host.systemd import ServiceManager
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example
from stackd.cli.render.humanize import count
from stackd.cli.wait.poll import POLL_INTERVAL_SECONDS, poll_until

BUSY_SECONDS = 120.0
"""Maximum wait for a daemon that is restarting, as it is when a reboot directly follows an upgrade."""


@click.command(
    context_settings={"ignore_unknown_options": True},
    epilog=example("stackd service-unit stop-tasks", "stackd service-unit stop-tasks --data-dir /srv/stackd"),
)
@DATA_DIR
@click.option("--only-at-shutdown", is_flag=True, help="Do nothing if systemd reports that no shutdown is in progress.")
@click.option("--user", is_flag=True, help="With --only-at-shutdown, query the user's systemd instance, not the system's.")
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS OF stackd daemon]")
@pass_invocation
def stop_tasks(
    invocation: Invocation, data_dir: Path | None, only_at_shutdown: bool, user: bool, options: tuple[str, ...]
) -> None:
    """Stop this node's tasks before the host shuts down.

    The systemd units run this command at shutdown; with another init system, run it before stopping the daemon. Each task
    leaves load balancing, and then gets its stop signal and grace period. The node runs no tasks until its daemon is started
    again. Also works if the daemon isn't running.
    """
    _check_daemon_options(options)
    manager = ServiceManager.for_user(invocation.environment) if user else ServiceManager.for_system()
    if only_at_shutdown and manager.keeps_running():
        click.echo("The host is not shutting down, so tasks keep running.")
        return
    directory = data_dir or default_data_dir(invocation.environment)
    invocation.host = f"unix://{socket_path(directory)}"
    if not poll_until(lambda: _try_to_stop(invocation, directory), BUSY_SECONDS, POLL_INTERVAL_SECONDS):
        message = f"cannot stop the tasks: a daemon has locked {directory}, but is not responding"
        raise StackdError("daemon.tasks.not_stopped", message, hint="check the daemon's log")


def _try_to_stop(invocation: Invocation, directory: Path) -> bool:
    """Stop the node's tasks through the daemon, or directly if no daemon is running. Return False if a daemon is starting or
    exiting, so that the caller can retry.
    """
    try:
        with invocation.daemon() as client:
            for progress in client.stream(STOP_TASKS, Empty()):
                _report(progress)
        return True
    except Unavailable as error:
        if error.code != "api.no_daemon":
            raise
    if not directory.exists():
        click.echo(f"No node found: {directory} does not exist.")
        return True
    from stackd.daemon import UpOptions, run_stop_tasks

    try:
        reports = run_stop_tasks(UpOptions(data_dir=directory, waits=True))
    except StackdError as error:
        if error.code != "raft.directory.in_use":
            raise
        return False
    for progress in reports:
        _report(progress)
    return True


def _check_daemon_options(options: tuple[str, ...]) -> None:
    """Raise click.UsageError for an option that `stackd daemon` doesn't have. The systemd shutdown unit passes all of the
    daemon's options to `stop-tasks`, which uses only --data-dir.
    """
    daemon.make_parser(click.Context(daemon)).parse_args(list(options))


def _report(progress: StopTasksProgress) -> None:
    """Print the progress of stopping the node's tasks. Raises StackdError("daemon.tasks.not_stopped") if some still run at the
    end.
    """
    if not progress.done:
        click.echo(f"Stopping {count(len(progress.running), 'task')}.", err=True)
    elif progress.running:
        message = f"cannot stop these tasks within their grace period: {', '.join(progress.running)}"
        raise StackdError("daemon.tasks.not_stopped", message, hint="check the daemon's log and Docker Engine")
    else:
        click.echo("All tasks have stopped. They run again when the daemon next starts.")
