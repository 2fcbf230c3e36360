"""Applies the checks of `secret encrypt` to the env files of a launch or of previews. No message shows a value."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

import click

from stackd.base.errors import Problem, SpecErrors
from stackd.launch import env_files
from stackd.launch.application import Application
from stackd.launch.repository import joined
from stackd.security.sops.env_warnings import compose_warnings, literal_warnings
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.load_context import FileText
from stackd.spec.yaml.decoding import decoded

_HARMLESS = ("spec.env_file.literal", "spec.text.lookalike")
"""The mistakes that leave a value as it was typed."""


def checked_text(application: Application, path: str, file: FileText, others: Mapping[str, bytes | None]) -> str:
    """Return the text for the env file `path`, with each variable's last value. Raises SpecErrors if a value would change."""
    mistakes = mistakes_in(application, path, file, others)
    if errors := [replace(mistake, severity="error") for mistake in mistakes if mistake.code not in _HARMLESS]:
        raise SpecErrors(errors)
    print_problems(mistakes)
    return env_files.merge_layers([decoded(file.text, file.file)])


def mistakes_in(application: Application, path: str, file: FileText, others: Mapping[str, bytes | None]) -> Iterable[Problem]:
    """Check the text for the env file `path`, which may use the committed variables, and those of the `others`."""
    if not _has_compose_syntax(application, path):
        return literal_warnings(env_files.merge_layers([decoded(file.text, file.file)]).encode(), file.file)
    texts = [application.repository.read(joined(application.file.folder, name)) for name in (VARIABLES_FILE, path)]
    texts += (data for other, data in others.items() if other != path)
    known = {name for data in texts for name in env_files.values_in(data or b"")}
    if path != VARIABLES_FILE:
        known.update(application.loaded.environment.own)
    return compose_warnings(file.text, file.file, known)


def print_problems(problems: Iterable[Problem]) -> None:
    for problem in problems:
        click.echo(f"{problem.position}: {problem.severity}: {problem.message}", err=True)
        if problem.hint:
            click.echo(f"  hint: {problem.hint}", err=True)


def _has_compose_syntax(application: Application, path: str) -> bool:
    dialect = application.repository.settings.rules_for(application.file.name, application.file.path).dialect
    names = (path, application.loaded.env_overrides.get(path))
    entries = (entry for service in application.services.values() for entry in service.document.env_file)
    is_raw = {entry.format for entry in entries if joined(entry.path) in names} == {"raw"}
    return path == VARIABLES_FILE or not (is_raw or dialect == "swarm")
