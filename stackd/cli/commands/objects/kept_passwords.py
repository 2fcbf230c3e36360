"""Warns if an edit of an encrypted file changes the initial password of a database in the stacks around it."""

from __future__ import annotations

import posixpath
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

import click

from stackd.spec.env.encrypted import VARIABLE_TEMPLATE, split_key
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.stack import ContainerSpec, StackSpec
from stackd.spec.volumes.initial_passwords import InitialPassword, database_mounts, initial_passwords


def warn_of_kept_passwords(target: Path, changed: Container[str], stacks: Iterable[StackSpec]) -> None:
    """Print a warning for each database with a volume whose password is among the `changed` entries of `target`."""
    warnings = {}
    for stack in stacks:
        for service in stack.services:
            container = service.task.container
            for password in initial_passwords(container) if database_mounts(container) else ():
                origins = _origins(stack, container, password)
                if any(posixpath.basename(path) == target.name and entry in changed for path, entry in origins):
                    warnings[password.describe_change(f"{stack.name}_{service.name}")] = password.remedy
    for message, remedy in warnings.items():
        click.echo(f"warning: {message}\n  hint: {remedy}", err=True)


def _origins(stack: StackSpec, container: ContainerSpec, password: InitialPassword) -> Iterator[tuple[str, str]]:
    """Yield the encrypted files that a password comes from, each with its entry there. That is "" for a whole file."""
    encrypted = {secret.name: secret.encrypted for secret in stack.secrets if secret.encrypted}
    paths = {file.label: file.path for file in stack.variable_files}
    for found in PLACEHOLDER.finditer(password.written):
        yield paths.get(found["label"], ""), found["name"]
    if template := VARIABLE_TEMPLATE.search(password.written):
        for ref in container.secrets:
            if posixpath.basename(ref.target) == template[1] and ref.source in encrypted:
                yield split_key(encrypted[ref.source])[0], password.variable
    if (file := password.file_in(container)) is not None and file.source in encrypted:
        path, entry = split_key(encrypted[file.source])
        yield path, entry or ""
