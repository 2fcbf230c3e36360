"""Gets production's variables from the user. Only the editor gets them as a plain file."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping

import click

from stackd.base.errors import Refused, SpecErrors
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.typed_values import keep_typed, read_typed
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.commands.objects.sops_files import run_editor
from stackd.launch import env_files
from stackd.launch.application import Application
from stackd.launch.repository import joined
from stackd.launch.secret_files import secret_files
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.load_context import FileText
from stackd.spec.yaml.decoding import decoded

_SAMPLE_VALUE = "sample.test"
"""The value that a dry run gives a required variable. It is valid as a host name too."""


def collect_values(session: Session, application: Application) -> dict[str, bytes | None]:
    """Return production's text for each env file of an application, or None if that is already encrypted."""
    paths = env_files.env_files_of(application)
    given = given_files(session.options.env_files, paths)
    if session.interview.is_attended and secret_files(application):  # a script may keep the committed ones
        paths.append(VARIABLES_FILE)
    profiles = session.options.profiles or env_files.production_profiles(application)
    versions: dict[str, list[str]] = {}
    for path in dict.fromkeys((*paths, *given)):
        versions.setdefault(env_files.own_version(path, session.environment), []).append(path)
    if profiles and VARIABLES_FILE not in (*paths, *given):
        versions.setdefault(env_files.own_version(VARIABLES_FILE, session.environment), []).append(VARIABLES_FILE)
    values: dict[str, bytes | None] = {}
    for version, originals in versions.items():
        encrypted = joined(application.file.folder, version + ENCRYPTED_SUFFIX)
        if session.checkout.read(encrypted) is not None:
            click.echo(f"Keeping {encrypted}. To change it, run `stackd secret edit {encrypted}`.")
            values |= dict.fromkeys(originals)
            continue
        text = env_files.merge_layers([given[path] for path in originals if path in given])
        if given.keys().isdisjoint(originals) and not set(paths).isdisjoint(originals):
            text = _ask(session, application, originals, version)
        if VARIABLES_FILE in originals and profiles:
            text = env_files.with_profiles(text, profiles, replaces=bool(session.options.profiles))
        values |= dict.fromkeys(originals, env_files.with_any_variable(text).encode())
    return values


def collect_new_values(session: Session, application: Application, paths: list[str]) -> dict[str, bytes | None]:
    """Return production's text for the env files that a launched application has gained.

    `--env-file` must name them, since a script may still pass the file of its first launch.
    """
    entries = tuple(entry for entry in session.options.env_files if joined(entry.rpartition("=")[0]) in paths)
    given = given_files(entries, paths)
    missing = [path for path in paths if path not in given]
    if missing and not (session.interview.is_attended or session.options.dry_run):
        options = " ".join(f"--env-file {path}=FILE" for path in missing)
        raise Refused("launch.unsettled", f"cannot launch without values for {missing[0]}", hint=f"pass `{options}`")
    asked = {path: _ask(session, application, [path], env_files.own_version(path, session.environment)) for path in missing}
    return {path: env_files.with_any_variable(text).encode() for path, text in {**given, **asked}.items()}


def given_files(entries: tuple[str, ...], paths: list[str]) -> Mapping[str, str]:
    given = {}
    for entry in entries:
        name, _, file = entry.rpartition("=")
        if not name:
            name = paths[0] if len(paths) == 1 else VARIABLES_FILE
        if joined(name) not in (*paths, VARIABLES_FILE) or joined(name) in given:
            names = ", ".join(paths) or VARIABLES_FILE
            raise click.BadParameter(f"write NAME=FILE once for each of {names}", param_hint="--env-file")
        given[joined(name)] = checked_text(read_file_or_stdin(file), file)
    return given


def _ask(session: Session, application: Application, paths: list[str], version: str) -> str:
    """Open an editor on what was typed in an earlier run, or on a copy of the laptop's values or the repository's example."""
    folder = application.file.folder
    own = joined(folder, version)
    typed = read_typed(session, own + ENCRYPTED_SUFFIX)
    if typed is not None:
        click.echo(f"Continuing with the values that you typed for {own}. --env-file replaces them.")
        if session.interview.is_attended and not session.options.dry_run:
            return _edit(session, typed, own)
        return checked_text(typed, own)
    local = [own] if session.checkout.read(own) else env_files.with_layers(joined(folder, paths[0]))
    texts = [decoded(data, path) for path in local if (data := session.checkout.read(path))]
    text = env_files.first_draft(application, paths[0], env_files.merge_layers(texts))
    if session.options.dry_run:
        click.echo(f"This dry run takes the values for {paths[0]} from the checkout, or makes them up. --env-file sets them.")
        return env_files.with_required_values(application, text, session.options.domain.partition(",")[0] or _SAMPLE_VALUE)
    if not session.interview.is_attended:
        options = " ".join(f"--env-file {path}=FILE" for path in env_files.env_files_of(application))
        raise Refused("launch.unsettled", f"cannot launch without production's values for {paths[0]}", hint=f"pass `{options}`")
    return _edit(session, text.encode(), own)


def edit_again(session: Session, folder: str, values: Mapping[str, bytes | None]) -> dict[str, bytes | None]:
    """Let the user correct the values that aren't encrypted yet."""
    versions = {path: joined(folder, env_files.own_version(path, session.environment)) for path in values}
    texts = {versions[path]: data for path, data in values.items() if data is not None}
    edited = {version: env_files.with_any_variable(_edit(session, data, version)).encode() for version, data in texts.items()}
    return {path: edited.get(version) for path, version in versions.items()}


def _edit(session: Session, data: bytes, version: str) -> str:
    while True:
        click.prompt(f"Press Enter to edit production's variables ({version})", default="", show_default=False)
        data = run_editor(data, posixpath.basename(version), session.invocation.environment)
        if not session.options.dry_run:
            keep_typed(session, version + ENCRYPTED_SUFFIX, data)
        try:
            return checked_text(data, version)
        except SpecErrors as error:
            click.echo("\n".join(f"{problem.position}: {problem.message}" for problem in error.problems))


def checked_text(data: bytes, name: str) -> str:
    problems = Problems()
    dotenv.parse(FileText(data, name), {}, problems, as_compose=True)
    problems.raise_errors()
    return decoded(data, name)
