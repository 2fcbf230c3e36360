"""Reads stack files for a command that only prints their warnings."""

from __future__ import annotations

from collections.abc import Mapping

import click

from stackd.cli.stack_files import load_valid_stacks
from stackd.cli.stack_loading import StackFile
from stackd.cli.stack_selection import StackSelection


def read_stacks(selection: StackSelection, environment: Mapping[str, str]) -> tuple[StackFile, ...]:
    found = load_valid_stacks(selection, environment)
    for note in found.notes():
        click.echo(note, err=True)
    return found.stacks
