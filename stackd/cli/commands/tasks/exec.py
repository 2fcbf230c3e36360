"""`stackd exec`: run a command or shell in a task on any node."""

from __future__ import annotations

import click

from stackd.api.agent.task_request import HEAD
from stackd.api.control.exec import EXEC, ExecRequest
from stackd.cli.commands.tasks.streams import EXIT_NOT_STARTED, no_tty_option, relay_streams, report_end, terminal_size
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option
from stackd.cli.targets import Needs, complete_target, resolving


@click.command(
    name="exec",
    context_settings={"allow_interspersed_args": False},
    epilog=example("stackd exec -it hello_web sh", "stackd exec hello_web.2 ps aux", "stackd exec -i shop_db psql < dump.sql"),
)
@click.option("-i", "--interactive", is_flag=True, help="Forward stdin to the command.")
@click.option("-t", "--tty", is_flag=True, help="Allocate a pseudo-TTY.")
@no_tty_option
@click.option("-d", "--detach", is_flag=True, help="Run the command in the background and discard its output.")
@click.option("-e", "--env", multiple=True, metavar="NAME=VALUE", help="Set an environment variable.")
@click.option("-u", "--user", default="", help="User to run as (USER[:GROUP]; default: the task's user).")
@click.option("-w", "--workdir", default="", metavar="DIR", help="Working directory inside the task.")
@host_option
@click.argument("name", metavar="SERVICE|TASK", shell_complete=complete_target)
@click.argument("command", nargs=-1, required=True)
@resolving(Needs.SERVICE_OR_TASK, "name")
@pass_invocation
def exec_(
    invocation: Invocation,
    interactive: bool,
    tty: bool,
    no_tty: bool,
    detach: bool,
    env: tuple[str, ...],
    user: str,
    workdir: str,
    name: str,
    command: tuple[str, ...],
) -> None:
    """Run a command in a running task.

    The task can be on any node. For a service, its first running task is used. Exits with the command's exit code. Unless it is
    detached, the command is stopped when `stackd exec` exits.
    """
    if command[0] in ("-i", "-t", "-T", "-it", "-ti", "-n", "-c"):
        raise click.UsageError(f"put options before the name, as in `stackd exec -it {name} sh`")
    if command[0] == "--":  # as in `kubectl exec NAME -- COMMAND`
        command = command[1:]
    if not command:
        raise click.UsageError("specify a command after --")
    if detach and interactive:
        raise click.UsageError("--detach cannot be combined with -i")
    if no_tty:
        interactive = not detach
        tty = False
    rows, columns = terminal_size(terminal=tty, interactive=interactive)
    request = ExecRequest(
        name=name,
        command=command,
        env=env,
        user=user,
        working_dir=workdir,
        terminal=tty,
        rows=rows,
        columns=columns,
        detached=detach,
    )
    with invocation.daemon() as daemon:
        code = _run(daemon, request, interactive=interactive)
    click.get_current_context().exit(code)


def _run(daemon: Daemon, request: ExecRequest, *, interactive: bool) -> int:
    """Run a command in a task's container, and return its exit code. For a detached command, return 0 once it has started."""
    pieces = daemon.stream(EXEC, request)
    if not request.detached:
        return relay_streams(daemon, pieces, terminal=request.terminal, interactive=interactive)
    for piece in pieces:
        if piece.stream == HEAD:
            return 0
        if piece.is_over:
            return report_end(piece)
    return EXIT_NOT_STARTED
