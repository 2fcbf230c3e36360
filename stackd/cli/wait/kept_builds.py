"""Warns that a command has left services on an older local build."""

from __future__ import annotations

from collections.abc import Container

import click

from stackd.api.views import StatusView


def print_kept_builds(status: StatusView, stacks: Container[str]) -> None:
    """Print a warning for each service of these stacks that doesn't run the build which its tag names."""
    for kept in status.kept_builds:
        if kept.stack in stacks:
            click.echo(f"warning: {kept.message}\n  hint: {kept.hint}", err=True)
