"""Warns of the values of a saved env file that the stacks around it would hide."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import click

from stackd.base.errors import Problem, StackdError
from stackd.cli.checkout_reading import read_checkout
from stackd.cli.enclosing_source import enclosing_source
from stackd.cli.local_repository import repository_root
from stackd.cli.stack_files import StackLoadResult, check_stacks
from stackd.cli.stack_selection import StackSelection
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.spec.env.encrypted_variables import is_encrypted_dotenv, names_in
from stackd.spec.env.hidden_values import HIDDEN_VALUE
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import StackSpec

_OWN_FILE = re.compile(r"\.env\.([\w-]+)\.enc")


def warn_of_hidden_values(target: Path, encrypted: bytes, variables: Mapping[str, str]) -> None:
    """Print a warning for each value of `target`, which now holds `encrypted`, that no service would get."""
    if not is_encrypted_dotenv(encrypted):
        return
    names = names_in(encrypted)
    in_target = re.compile(rf" in (.*/)?{re.escape(target.name)} ")
    for warning in dict.fromkeys(_stack_warnings(target, variables)):
        if warning.code == HIDDEN_VALUE and warning.subject in names and in_target.search(warning.message):
            click.echo(f"warning: {warning.position}: {warning.message}\n  hint: {warning.hint}", err=True)


def stacks_around(target: Path, variables: Mapping[str, str]) -> list[StackSpec]:
    """Return the stacks that may read `target`, in each environment."""
    return [stack.spec for result in _results(target, variables) for stack in result.stacks]


def _stack_warnings(target: Path, variables: Mapping[str, str]) -> list[Problem]:
    return [warning for result in _results(target, variables) for warning in result.warnings]


def _results(target: Path, variables: Mapping[str, str]) -> list[StackLoadResult]:
    """Load the stacks that may read `target`: those of its repository, or else those beside it."""
    folder = target.parent.resolve()
    root, settings = enclosing_source(folder)
    top = root if (root / SETTINGS_FILE).is_file() else repository_root(folder)
    environments = list(settings.environments) or [""]
    if own := _OWN_FILE.fullmatch(target.name):
        environments = list(dict.fromkeys((*environments, own[1])))
    results = []
    for name in environments:
        with suppress(StackdError):  # the file is saved, and `stackd validate` reports what can't be read
            if top is not None:
                results.append(read_checkout(top, NamedEnvironment(name), variables).result())
            else:
                paths = tuple(str(path) for path in sorted(target.parent.glob("*.y*ml")))
                results.append(check_stacks(StackSelection(paths=paths, environment=name), variables))
    return results
