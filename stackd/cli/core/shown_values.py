"""Decides which values a printed plan hides. Output that no person is watching usually ends in a log that many can read."""

from __future__ import annotations

from typing import NamedTuple

import click

from stackd.cli.core.invocation import Invocation

show_values_option = click.option(
    "--show-values", is_flag=True, help="Include passwords, and the values that are hidden outside a terminal and in JSON."
)


class Hiding(NamedTuple):
    """The parts that a plan leaves out: the `values` that posted output hides, and the `passwords` that stackd recognizes."""

    values: bool
    passwords: bool


def choose_hiding(invocation: Invocation, *, show_values: bool, err: bool = False) -> Hiding:
    """Return what to hide in a plan that is printed in the selected format, or with `err` as text on stderr."""
    if show_values:
        return Hiding(values=False, passwords=False)
    if err:
        is_terminal = invocation.live or invocation.interactive
    elif invocation.output in ("json", "markdown"):
        return Hiding(values=True, passwords=False)
    else:
        is_terminal = invocation.attended or invocation.columns > 0
    return Hiding(values=not is_terminal or "CI" in invocation.environment, passwords=True)  # some runners provide a terminal
