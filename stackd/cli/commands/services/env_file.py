"""Reader for the file given with `--env-file`."""

from __future__ import annotations

import os
from pathlib import Path

import click

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.report import format_problems
from stackd.spec.env.env_file import parse
from stackd.spec.load_context import FileText
from stackd.util.input_files import read_path


def read_env_file(path: Path) -> dict[str, str]:
    """Parse an env file and return its variables. Warnings are printed to stderr. Raises StackdError."""
    try:
        text = FileText(read_path(path), str(path))
    except OSError as error:
        raise StackdError("cli.option.bad", f"--env-file: cannot read {path}: {error.strerror}") from error
    problems = Problems()
    found = parse(text, os.environ, problems)
    if warnings := problems.warnings():
        click.echo(format_problems(warnings), err=True)
    return found
