"""The `stackd` console script: builds the invocation, runs one command and converts its result to an exit code."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from typing import NoReturn

import click

from stackd.base.errors import StackdError
from stackd.cli.core.errors import describe, exit_code
from stackd.cli.core.exit import end_after, interrupt_surely
from stackd.cli.core.groups import LazyGroup
from stackd.cli.core.invocation import Invocation
from stackd.cli.core.options import example

COMPLETE_VARIABLE = "_STACKD_COMPLETE"
"""Environment variable set by the scripts from `stackd completion` to request completions."""


@click.group(
    cls=LazyGroup,
    commands_at={
        "up": "stackd.cli.commands.host.daemon:up",
        "down": "stackd.cli.commands.host.daemon:down",
        "daemon": "stackd.cli.commands.host.daemon:daemon",
        "service-unit": "stackd.cli.commands.host.service_unit:service_unit",
        "new": "stackd.cli.commands.stacks.new:new",
        "validate": "stackd.cli.commands.stacks.validate:validate",
        "schema": "stackd.cli.commands.stacks.new:schema",
        "import": "stackd.cli.commands.takeover.import_:import_",
        "plan": "stackd.cli.commands.stacks.plan:plan",
        "apply": "stackd.cli.commands.stacks.apply:apply",
        "release": "stackd.cli.commands.takeover.release:release",
        "doctor": "stackd.cli.commands.host.doctor:doctor",
        "explain": "stackd.cli.commands.host.explain:explain",
        "status": "stackd.cli.commands.sources.status:status",
        "why": "stackd.cli.commands.services.why:why",
        "ui": "stackd.cli.commands.host.ui:ui",
        "sync": "stackd.cli.commands.sources.status:sync",
        "source": "stackd.cli.commands.sources.source:source",
        "ps": "stackd.cli.commands.services.service:running",
        "events": "stackd.cli.commands.services.events:events",
        "exec": "stackd.cli.commands.tasks.exec:exec_",
        "cp": "stackd.cli.commands.tasks.cp:copy",
        "stats": "stackd.cli.commands.tasks.stats:stats",
        "history": "stackd.cli.commands.sources.history:history",
        "approve": "stackd.cli.commands.sources.approve:approve",
        "diff": "stackd.cli.commands.sources.rollback:diff",
        "rollback": "stackd.cli.commands.sources.rollback:rollback",
        "stack": "stackd.cli.commands.stacks.stack:stack",
        "service": "stackd.cli.commands.services.service:service",
        "node": "stackd.cli.commands.cluster.node:node",
        "network": "stackd.cli.commands.objects.network:network",
        "volume": "stackd.cli.commands.volumes.volume:volume",
        "backup": "stackd.cli.commands.volumes.backup:backup",
        "image": "stackd.cli.commands.images.image:image",
        "registry": "stackd.cli.commands.images.registry:registry",
        "trust": "stackd.cli.commands.host.trust:trust",
        "config": "stackd.cli.commands.stacks.config:config",
        "secret": "stackd.cli.commands.objects.secret:secret",
        "cluster": "stackd.cli.commands.cluster.cluster:cluster",
        "completion": "stackd.cli.commands.host.daemon:completion",
        "version": "stackd.cli.commands.host.daemon:version",
    },
    aliases_at={
        "info": "stackd.cli.commands.cluster.cluster:info",
        "logs": "stackd.cli.commands.services.logs:logs",
        "swarm": "stackd.cli.commands.cluster.cluster:cluster",
    },
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=example("stackd up ./stacks", "stackd status", "stackd service ps hello_web"),
)
def cli() -> None:
    """stackd deploys stacks from a directory or git repository, and keeps a cluster in sync with it.

    Start a node with `stackd up DIR`, then run the other commands from a second terminal.
    """


def run(arguments: Sequence[str], invocation: Invocation) -> int:
    """Run one command line and return its exit code. Errors are printed to stderr."""
    color = False if invocation.environment.get("NO_COLOR") else None
    try:
        with cli.make_context("stackd", list(arguments), obj=invocation, color=color) as context:
            cli.invoke(context)
        sys.stdout.flush()
        return 0
    except BrokenPipeError:
        _forget_stdout()
        return 0
    except (click.exceptions.Exit, click.Abort, click.ClickException, StackdError, KeyboardInterrupt) as error:
        if text := describe(error, as_json=invocation.as_json or _asks_for_json(arguments)):
            click.echo(text, err=True)
        return exit_code(error)


def _asks_for_json(arguments: Sequence[str]) -> bool:
    """Return True if the arguments request JSON output. Used for errors in command lines that failed to parse."""
    return re.search(r"(^| )(-o ?|--output[ =])json( |$)", " ".join(arguments)) is not None


def _forget_stdout() -> None:
    """Redirect stdout to /dev/null after a broken pipe (`stackd events | head`), so that the final flush doesn't fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def main() -> NoReturn:
    """Run the `stackd` console script."""
    if COMPLETE_VARIABLE in os.environ:
        cli.main(prog_name="stackd", complete_var=COMPLETE_VARIABLE)
    interrupt_surely()
    live = sys.stderr.isatty()
    invocation = Invocation(interactive=live and sys.stdin.isatty(), live=live)
    end_after(lambda: run(sys.argv[1:], invocation))
