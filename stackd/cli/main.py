"""Entry point of the `stackd` console script: defines the top-level commands, runs the requested one and converts its result to
an exit code.
"""

from __future__ import annotations

import gc
import os
import re
import sys
from collections.abc import Sequence
from functools import partial
from typing import NoReturn

import click

from stackd.base.errors import StackdError
from stackd.cli.core.empty_values import check_command_line
from stackd.cli.core.errors import NoSuchCommand, exit_code, format_error
from stackd.cli.core.exit import install_interrupt_handler, run_and_exit
from stackd.cli.core.groups import CommandEntry, SectionedGroup
from stackd.cli.core.invocation import Invocation, connect
from stackd.cli.core.options import example
from stackd.cli.core.output import escaped_output
from stackd.cli.core.spellings import canonical
from stackd.cli.core.width import limited_to

COMPLETE_VARIABLE = "_STACKD_COMPLETE"
"""Environment variable set by the scripts from `stackd completion` to request completions."""

COMPLETION_SECONDS = 2.0

SECTIONS = {
    "Run a node": (
        CommandEntry("up", "host.daemon:up", "Start a node and sync it with a directory or git repository."),
        CommandEntry("down", "host.daemon:down", "Remove all stacks and tasks, and stop the daemon."),
        CommandEntry("daemon", "host.daemon:daemon", "Run the daemon of a cluster node."),
        CommandEntry("service-unit", "host.service_unit:service_unit", "Manage the daemon's systemd service."),
        CommandEntry("doctor", "host.doctor:doctor", "Check this host for problems and suggest fixes."),
    ),
    "Write and deploy stacks": (
        CommandEntry("new", "stacks.new:new", "Create a starter stack file."),
        CommandEntry("validate", "stacks.validate:validate", "Validate stack files."),
        CommandEntry("schema", "stacks.new:schema", "Print the JSON schema of stack, settings or cluster files."),
        CommandEntry("plan", "stacks.plan:plan", "Preview the changes that an apply would make."),
        CommandEntry("apply", "stacks.apply:apply", "Deploy stack files and wait for them to converge."),
    ),
    "Start and stop": (
        CommandEntry("restart", "services.lifecycle:restart", "Restart a stack or service with a rolling update."),
        CommandEntry("stop", "services.lifecycle:stop", "Stop a stack or service, and keep its data."),
        CommandEntry("start", "services.lifecycle:start", "Start a stopped stack or service."),
        CommandEntry("wait", "services.lifecycle:wait", "Wait until stacks or services have converged."),
    ),
    "Deploy from git": (
        CommandEntry("launch", "launch.command:launch", "Take a Compose repository to production."),
        CommandEntry("source", "sources.source:source", "Manage deployment sources."),
        CommandEntry("sync", "sources.sync:sync", "Sync sources now instead of at the next poll."),
        CommandEntry("approve", "sources.approve:approve", "Approve and deploy a pending commit."),
        CommandEntry("history", "sources.history:history", "Show recent revisions, or a stack's releases."),
        CommandEntry("diff", "sources.rollback:diff", "Show the changes between two revisions or sources."),
        CommandEntry("rollback", "sources.rollback:rollback", "Roll back a stack, or all stacks of a source."),
    ),
    "Monitor and debug": (
        CommandEntry("status", "sources.status:status", "Show each application's state, and all problems."),
        CommandEntry("ps", "services.service:list_running_tasks", "List running tasks in the cluster."),
        CommandEntry("logs", "services.logs:logs", "Show the logs of a service, stack or task."),
        CommandEntry("why", "services.why:why", "Explain the state of a stack, service or task."),
        CommandEntry("events", "services.events:events", "Show cluster events."),
        CommandEntry("stats", "tasks.stats:stats", "Show the resource usage of services and their tasks."),
        CommandEntry("exec", "tasks.exec:exec_", "Run a command in a running task."),
        CommandEntry("run", "tasks.run:run", "Run a job now, or a command with the settings of a service."),
        CommandEntry("cp", "tasks.cp:copy", "Copy files between a task and the local host."),
        CommandEntry("port-forward", "tasks.port_forward:port_forward", "Forward local ports to a running task."),
        CommandEntry("ui", "host.ui:ui", "Open the web dashboard."),
        CommandEntry("mcp", "host.mcp:mcp", "Serve read-only tools to a coding agent."),
        CommandEntry("explain", "host.explain:explain", "Explain an error code."),
    ),
    "Manage resources": (
        CommandEntry("stack", "stacks.stack:stack", "Manage stacks."),
        CommandEntry("service", "services.service:service", "Manage services."),
        CommandEntry("network", "objects.network:network", "Manage networks."),
        CommandEntry("route", "cluster.route:route", "Show the URLs of services."),
        CommandEntry("volume", "volumes.volume:volume", "Manage volumes and their backups."),
        CommandEntry("backup", "volumes.backup:backup", "Manage backup targets and schedules."),
        CommandEntry("rehearse", "volumes.rehearse:rehearse", "Run an isolated copy of a stack on its latest backups."),
        CommandEntry("config", "stacks.config:config", "Manage configs, or print stack files in canonical form."),
        CommandEntry("secret", "objects.secret:secret", "Manage secrets and encrypt files for git."),
        CommandEntry("image", "images.image:image", "Manage images."),
        CommandEntry("registry", "images.registry:registry", "Manage the cluster's image registry logins."),
    ),
    "Manage the cluster": (
        CommandEntry("cluster", "cluster.cluster:cluster", "Manage the cluster."),
        CommandEntry("node", "cluster.node:node", "Manage nodes."),
        CommandEntry("user", "cluster.user:user", "Manage the users who have remote access."),
        CommandEntry("context", "cluster.context:context", "Manage the remote clusters that you work with."),
        CommandEntry("whoami", "cluster.context:whoami", "Show your user, role and cluster."),
        CommandEntry("trust", "host.trust:trust", "Trust the cluster's certificates for local host names."),
    ),
    "Other commands": (
        CommandEntry("import", "takeover.import_:import_", "Import from Swarm, Compose or a Compose repository."),
        CommandEntry("completion", "host.completion:completion", "Print a shell completion script."),
        CommandEntry("version", "host.daemon:version", "Show the stackd version."),
    ),
}
"""Top-level commands by help heading. A test checks that each summary is the first sentence of the command's own help."""

EVERYDAY = {
    "Deploy": ("launch", "sync", "plan", "apply", "source", "history", "rollback"),
    "Monitor and debug": ("status", "ps", "logs", "why", "exec", "ui"),
    "Operate": ("up", "doctor", "cluster", "node", "secret", "volume"),
}
"""The commands that `stackd --help` lists, so that it fits 40 lines."""


@click.group(
    cls=SectionedGroup,
    package="stackd.cli.commands",
    sections=SECTIONS,
    everyday=EVERYDAY,
    aliases_at={
        "info": "stackd.cli.commands.cluster.cluster:info",
        "ls": "stackd.cli.commands.stacks.stack:ls",
        "inspect": "stackd.cli.commands.services.service:inspect",
        "swarm": "stackd.cli.commands.cluster.cluster:cluster",
    },
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=example("stackd cluster init --server root@HOST --git URL", "stackd launch --server root@HOST", "stackd status"),
)
def cli() -> None:
    """stackd keeps servers in sync with git. Set up a server with `cluster init` for stack files in git, or with `launch` for
    an application. Then deploy with `git push`.
    """


@escaped_output()
def run(arguments: Sequence[str], invocation: Invocation) -> int:
    """Run one command line and return its exit code. Errors are printed to stderr."""
    with limited_to(invocation.columns):
        return _run(arguments, invocation)


def _run(arguments: Sequence[str], invocation: Invocation) -> int:
    color = False if invocation.environment.get("NO_COLOR") else None
    try:
        invocation.arguments = tuple(canonical(cli, arguments))
        check_command_line(cli, invocation.arguments, invocation.environment)
        with cli.make_context("stackd", list(invocation.arguments), obj=invocation, color=color) as context:
            cli.invoke(context)
        sys.stdout.flush()
        return 0
    except BrokenPipeError:
        _discard_stdout()
        return 0
    except (click.exceptions.Exit, click.Abort, click.ClickException, StackdError, KeyboardInterrupt) as error:
        if text := format_error(_with_guess(error, invocation), as_json=invocation.as_json or _asks_for_json(arguments)):
            click.echo(text, err=True)
        return exit_code(error)


def _with_guess(error: BaseException, invocation: Invocation) -> BaseException:
    """Add the command that the user has probably meant to a usage error."""
    if not isinstance(error, click.UsageError) or isinstance(error, click.exceptions.NoArgsIsHelpError):
        return error
    if isinstance(error, NoSuchCommand) and invocation.arguments[0] == "run":
        return error  # it has the stack file for the arguments of `docker run`
    from stackd.cli.guesses.suggestions import hint_for

    hint = hint_for(cli, invocation.shown_arguments)
    return NoSuchCommand(error.format_message().partition(" Did you mean")[0], hint) if hint else error


def _asks_for_json(arguments: Sequence[str]) -> bool:
    """Return True if the arguments request JSON output. Used for errors in command lines that failed to parse."""
    return re.search(r"(^| )(-o ?|--output[ =]|--)jsonl?( |$)", " ".join(arguments)) is not None


def _discard_stdout() -> None:
    """Redirect stdout to /dev/null after a broken pipe (`stackd events | head`), so that the final flush doesn't fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def main() -> NoReturn:
    """Run the `stackd` console script."""
    if COMPLETE_VARIABLE in os.environ:
        cli.main(
            prog_name="stackd",
            complete_var=COMPLETE_VARIABLE,
            obj=Invocation(connect=partial(connect, timeout_seconds=COMPLETION_SECONDS)),
        )
    gc.set_threshold(100_000)  # imports and parsers create many objects and little garbage
    install_interrupt_handler()
    live = sys.stderr.isatty()
    invocation = Invocation(interactive=live and sys.stdin.isatty(), live=live, attended=os.isatty(0) and os.isatty(1))
    invocation.columns = os.get_terminal_size(1).columns if os.isatty(1) else 0
    run_and_exit(lambda: run(sys.argv[1:], invocation))
