"""Gets production's variables from the user, and checks and encrypts them as `secret encrypt` does.

Only the editor gets them as a plain file, and no message shows a value.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import click

from stackd.base.errors import Problem, Refused, SpecErrors
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.commands.objects.sops_files import run_editor, sops_timestamp
from stackd.cli.core.invocation import Invocation
from stackd.launch import env_files
from stackd.launch.application import Application
from stackd.launch.repository import joined
from stackd.launch.secret_files import secret_files
from stackd.security.sops.env_warnings import compose_warnings, literal_warnings
from stackd.security.sops.file import encrypt
from stackd.security.sops.plain_names import rules_with_plain
from stackd.security.sops.single_lines import with_comments_apart
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.load_context import PROJECT_NAME, FileText
from stackd.spec.yaml.decoding import decoded

Values = Mapping[str, bytes | None]
"""Production's text for each env file, or None if that is already encrypted."""

_HARMLESS = ("spec.env_file.literal", "spec.text.lookalike")
"""The mistakes that leave a value as it was typed."""

_SAMPLE_VALUE = "sample.test"
"""The value that a dry run gives a required variable. It is valid as a host name too."""


def collect_values(session: Session, application: Application) -> dict[str, bytes | None]:
    """Return production's text for each env file of an application, or None if that is already encrypted."""
    paths = env_files.env_files_of(application)
    given = given_files(application, session.options.env_files, paths)
    if session.interview.is_attended and secret_files(application):  # a script may keep the committed ones
        paths.append(VARIABLES_FILE)
    profiles = session.options.profiles or sorted(application.profiles & {"prod", env_files.PRODUCTION})
    versions: dict[str, list[str]] = {}
    for path in sorted(dict.fromkeys((*paths, *given)), key=lambda path: path != VARIABLES_FILE):  # the others may use it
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
            text = _ask(session, application, originals[0], _encoded(given) | values)
        keeps_own_profiles = env_files.PROFILES in env_files.values_in(text.encode()) and not session.options.profiles
        if VARIABLES_FILE in originals and profiles and not keeps_own_profiles:
            text = env_files.with_value(text, env_files.PROFILES, ",".join(profiles))
        values |= dict.fromkeys(originals, env_files.with_any_variable(text).encode())
    return values


def collect_new_values(session: Session, application: Application, paths: list[str]) -> dict[str, bytes | None]:
    """Return production's text for the env files that a launched application has gained.

    `--env-file` must name them, since a script may still pass the file of its first launch.
    """
    names = {name for path in paths for name in env_files.with_layers(path)}
    entries = tuple(entry for entry in session.options.env_files if joined(entry.rpartition("=")[0]) in names)
    given = given_files(application, entries, paths)
    values = _encoded(given)
    missing = [path for path in paths if path not in given]
    if missing and not (session.interview.is_attended or session.options.dry_run):
        raise _without_values(application, missing)
    for path in missing:
        values |= _encoded({path: _ask(session, application, path, values)})
    return values


def given_files(application: Application, entries: tuple[str, ...], paths: list[str]) -> Mapping[str, str]:
    """Return the checked text of each `--env-file`, by the env file that it stands for."""
    known = {name: path for path in (VARIABLES_FILE, *paths) for name in env_files.with_layers(path)}
    known |= {path: path for path in paths}
    files = {}
    for entry in entries:
        name, _, file = entry.rpartition("=")
        if not name:
            name = paths[0] if len(paths) == 1 else VARIABLES_FILE
        path = known.get(joined(name))
        if path is None or path in files:
            names = ", ".join(paths) or VARIABLES_FILE
            raise click.BadParameter(f"write NAME=FILE once for each of {names}", param_hint="--env-file")
        files[path] = file
    contents = {path: read_file_or_stdin(file) for path, file in files.items()}
    return {path: checked_text(application, path, FileText(contents[path], file), contents) for path, file in files.items()}


def _ask(session: Session, application: Application, path: str, others: Values) -> str:
    """Open an editor on what was typed in an earlier run, or on a copy of the laptop's values or the repository's example."""
    folder = application.file.folder
    own = joined(folder, env_files.own_version(path, session.environment))
    typed = session.typed.read(own + ENCRYPTED_SUFFIX)
    if typed is not None:
        click.echo(f"Continuing with the values that you typed for {own}. --env-file replaces them.")
        if session.interview.is_attended and not session.options.dry_run:
            return _edit(session, application, path, {**others, path: typed})
        return checked_text(application, path, FileText(typed, own), others)
    names = [own] if session.checkout.read(own) else env_files.with_layers(joined(folder, path))
    local = {name: data for name in names if (data := session.checkout.read(name))}
    text = env_files.merge_layers([decoded(data, name) for name, data in local.items()])
    text = env_files.first_draft(application, path, text)
    if session.options.dry_run:
        click.echo(f"This dry run takes the values for {path} from the checkout, or makes them up. --env-file sets them.")
        known = dict(others)
        for name, data in local.items():
            print_problems(_mistakes_in(application, path, FileText(data, name), known))
            known[name + ENCRYPTED_SUFFIX] = data
        return env_files.with_required_values(application, text, session.options.domain.partition(",")[0] or _SAMPLE_VALUE)
    if not session.interview.is_attended:
        raise _without_values(application, list(dict.fromkeys((path, *env_files.env_files_of(application)))))
    return _edit(session, application, path, {**others, path: text.encode()})


def _without_values(application: Application, paths: list[str]) -> Refused:
    names = [env_files.local_name(application, path) for path in paths]
    options = " ".join(f"--env-file {name}=FILE" for name in names)
    return Refused("launch.unsettled", f"cannot launch without production's values for {names[0]}", hint=f"pass `{options}`")


def edit_again(session: Session, application: Application, values: Values) -> dict[str, bytes | None]:
    """Let the user correct the values that aren't encrypted yet."""
    versions = {path: env_files.own_version(path, session.environment) for path in values}
    plain = {versions[path]: path for path, data in values.items() if data is not None}
    edited = _encoded({version: _edit(session, application, path, values) for version, path in plain.items()})
    return {path: edited.get(version) for path, version in versions.items()}


def _edit(session: Session, application: Application, path: str, values: Values) -> str:
    version = joined(application.file.folder, env_files.own_version(path, session.environment))
    data = values[path] or b""
    while True:
        click.prompt(f"Press Enter to edit production's variables ({version})", default="", show_default=False)
        data = run_editor(data, posixpath.basename(version), session.invocation.environment)
        session.typed.keep(version + ENCRYPTED_SUFFIX, data)
        try:
            return checked_text(application, path, FileText(data, version), values)
        except SpecErrors as error:
            print_problems(error.problems)


def _encoded(texts: Mapping[str, str]) -> dict[str, bytes | None]:
    return {path: env_files.with_any_variable(text).encode() for path, text in texts.items()}


def checked_text(application: Application, path: str, file: FileText, others: Mapping[str, bytes | None]) -> str:
    """Return the text for the env file `path`, with each variable's last value. Raises SpecErrors if a value would change."""
    mistakes = _mistakes_in(application, path, file, others)
    if errors := [replace(mistake, severity="error") for mistake in mistakes if mistake.code not in _HARMLESS]:
        raise SpecErrors(errors)
    print_problems(mistakes)
    return env_files.merge_layers([decoded(file.text, file.file)])


def _mistakes_in(application: Application, path: str, file: FileText, others: Mapping[str, bytes | None]) -> Iterable[Problem]:
    """Check the text for the env file `path`, which may use the committed variables, and those of the `others`."""
    if not _has_compose_syntax(application, path):
        return literal_warnings(env_files.merge_layers([decoded(file.text, file.file)]).encode(), file.file)
    paths = [VARIABLES_FILE, path]
    known: set[str] = set()
    if path != VARIABLES_FILE:  # that file is read first, without these
        paths += (entry.path for service in application.services.values() for entry in service.document.env_file)
        known = {PROJECT_NAME, *application.loaded.environment.own}
    texts = [application.repository.read(joined(application.file.folder, name)) for name in paths]
    texts += (data for other, data in others.items() if other != path)
    known.update(name for data in texts for name in env_files.values_in(data or b""))
    return compose_warnings(file.text, file.file, known)


def encrypt_variables(
    invocation: Invocation, path: str, data: bytes, plain: Collection[str], recipients: Sequence[str]
) -> bytes:
    """Encrypt all of an env file but the values of `plain`. No rule of `.sops.yaml` applies, as it could leave more."""
    text = with_comments_apart(data.decode(), plain)
    now = sops_timestamp(invocation)
    return encrypt(text.encode(), path, recipients, now, rules_with_plain(plain), as_variables=True)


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
