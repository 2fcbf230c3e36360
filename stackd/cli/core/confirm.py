"""A confirmation prompt that appears only on a terminal, so that scripts can run the command without `--yes`."""

from __future__ import annotations

import click

from stackd.base.control_characters import escape_line
from stackd.base.errors import Refused
from stackd.cli.core.invocation import Invocation
from stackd.cli.core.width import wrap

yes_option = click.option("--yes", "-y", is_flag=True, help="Don't ask for confirmation. Scripts and CI jobs are never asked.")


def will_ask(invocation: Invocation, *, yes: bool) -> bool:
    """Return True if the user is to be asked: stdin and stdout are terminals, $CI is unset, and `--yes` was not given."""
    return invocation.attended and "CI" not in invocation.environment and not yes


def ask(invocation: Invocation, question: str, *, err: bool = True) -> bool:
    """Name the cluster, and return the user's answer to a question about it."""
    click.echo(wrap(f"Cluster: {invocation.describe_cluster()}"), err=err)
    return click.confirm(wrap(escape_line(question)), err=err)  # `input` writes to the terminal directly


def confirm(invocation: Invocation, question: str, *, yes: bool) -> None:
    """Ask `question` if a user is at the terminal. Raises Refused("cli.declined") unless the answer is yes."""
    if will_ask(invocation, yes=yes) and not ask(invocation, question, err=invocation.live):
        raise Refused("cli.declined", "nothing was changed")
