"""Tells the user which encrypted values a copy of a stack inherits, and which file takes a missing one. Pure."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import NamedTuple

from stackd.base.errors import Position
from stackd.base.remedies import Remedy, RemedyKind
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import VARIABLE_TEMPLATE, split_key
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.interpolate import SET_IT
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.named_environment import NUMBER_VARIABLE, PRODUCTION_NAMES, NamedEnvironment
from stackd.spec.names import scoped
from stackd.spec.stack import StackSpec

INHERITED = "environment.inherited"

_MISSING = ("spec.variable.unset", "spec.variable.required")
_MISSING_FILE = ("spec.file.missing",)


class EncryptedUse(NamedTuple):
    """A service's use of the variable or secret `name` of the encrypted file `path`.

    It arrives in the secret at `target`. `entry` is the item of `environment` that reads it from there, for an `env_file`.
    """

    path: str
    name: str
    target: str
    entry: str = ""


def encrypted_uses(stack: StackSpec) -> Iterator[EncryptedUse]:
    paths = {file.label: file.path for file in stack.variable_files}
    secrets = {secret.name: secret for secret in stack.secrets if secret.encrypted}
    for service in stack.services if secrets else ():
        container = service.task.container
        templated = _templated_entries(container.env)
        for ref in container.secrets:
            secret = secrets.get(ref.source)
            if secret is None:
                continue
            path = split_key(secret.encrypted)[0]
            if secret.from_variables:
                for variable in PLACEHOLDER.finditer(secret.data.decode(errors="replace")):
                    yield EncryptedUse(paths.get(variable["label"], secret.encrypted), variable["name"], ref.target)
            elif entries := templated.get(posixpath.basename(ref.target)):
                yield from (EncryptedUse(path, entry.partition("=")[0], ref.target, entry) for entry in entries)
            else:
                yield EncryptedUse(path, secret.name.removeprefix(scoped(stack.name, "")), ref.target)


def encrypted_names(stack: StackSpec) -> dict[str, list[str]]:
    """Return the encrypted variables and secrets that a stack's services get, by the path of their file."""
    return _names_by_path(encrypted_uses(stack))


def _names_by_path(uses: Iterable[EncryptedUse]) -> dict[str, list[str]]:
    found: dict[str, set[str]] = defaultdict(set)
    for use in uses:
        found[use.path].add(use.name)
    return {path: sorted(found[path]) for path in sorted(found)}


def _templated_entries(env: Sequence[str]) -> dict[str, list[str]]:
    """Return the entries that come from an encrypted `env_file`, by the target of its secret."""
    found: dict[str, list[str]] = defaultdict(list)
    for entry in env:
        if template := VARIABLE_TEMPLATE.search(entry):
            found[template[1]].append(entry)
    return found


def inheritance_message(stack: str, path: str, names: Sequence[str]) -> str:
    return f"{stack} inherits encrypted values from {path}: {', '.join(names)}"


def inherited_values(
    stack: StackSpec, around: LoadContext, overrides: Sequence[FileText], accepted: Sequence[str]
) -> tuple[EncryptedUse, ...]:
    """Return the encrypted values that an environment takes from files that are neither named after it nor in its overlay."""
    if _is_production(around.named_environment):
        return ()
    overlays = [layer.text.decode(errors="replace") for layer in overrides if _is_own(layer.file, around)]
    listed_for_it = {file.content.file for file in around.shared_files if file.is_for_environment}

    @cache
    def is_common(path: str) -> bool:
        written = _in_project(path, around).removesuffix(ENCRYPTED_SUFFIX)
        is_chosen = written != VARIABLES_FILE and any(_mentions(overlay, written) for overlay in overlays)
        return not (_is_own(path, around) or is_chosen or path in listed_for_it)

    return tuple(use for use in encrypted_uses(stack) if use.name not in accepted and is_common(use.path))


def warn_of_inherited_values(stack: str, inherited: Iterable[EncryptedUse], around: LoadContext, problems: Problems) -> None:
    hint = "to give it values of its own, deploy it with --environment NAME"
    if environment := around.named_environment.name:
        hint = f"give {environment} its own with {_edit_command(_own_file(around))}; "
        hint += "for an env_file or a secret, name another file in its overlay"
    for path, names in _names_by_path(inherited).items():
        problems.warning(INHERITED, inheritance_message(stack, path, names), Position(path), hint)


def advise_on_missing_variables(around: LoadContext, env_overrides: Mapping[str, str], problems: Problems) -> None:
    """Add the command that sets a variable to the hints of those that are missing, and of a missing overriding env file."""
    if around.listed_environments and not around.named_environment.name:
        advice = f"to use an environment's values, add `--environment {around.listed_environments[0]}`"
        problems.lead_hints(_MISSING, advice, SET_IT)
        for path in env_overrides.values():
            problems.extend_hints(_MISSING_FILE, advice, subject=path)
        return
    if NUMBER_VARIABLE in around.environment:  # a new file on a pull request's branch wouldn't be for the previews' key
        problems.lead_hints(_MISSING, Remedy(RemedyKind.MERGE, _own_file(around)).text, SET_IT)
        for path in env_overrides.values():
            merge = Remedy(RemedyKind.MERGE, around.shown(path + ENCRYPTED_SUFFIX))
            problems.extend_hints(_MISSING_FILE, merge.text, subject=path)
        return
    if around.variable_files is None:  # --env-file replaces that file
        problems.lead_hints(_MISSING, _setting_advice(around), SET_IT)
    for path in env_overrides.values():
        advice = f"to keep its values in git, run {_edit_command(around.shown(path + ENCRYPTED_SUFFIX))}"
        problems.extend_hints(_MISSING_FILE, advice, subject=path)


def _setting_advice(around: LoadContext) -> str:
    """Say where to set a variable. A source never sees the usual `.env`, because git ignores it."""
    command = _edit_command(_own_file(around))
    if around.is_from_git or around.named_environment.name:
        return f"set it with {command}"
    return f"set it in {around.shown(VARIABLES_FILE)} or, to keep it in git, with {command}"


def advise_on_env_files(document: StackDocument, around: LoadContext, problems: Problems) -> None:
    """Begin two hints with their commonest cause: git ignores an `env_file`, or one is expected to supply a `${VARIABLE}`."""
    found = (*problems.errors(), *problems.warnings())
    unset = {problem.subject for problem in found if problem.code in _MISSING}
    # Where the variables' own file is the only `env_file`, the user hasn't mistaken one for the other.
    with_files = [service for service in document.services.values() if _has_other_env_file(service, around)]
    given = {name for service in with_files for name in service.environment}
    for name in unset & given:
        problems.explain_first_hint(_MISSING, name, f"an `env_file` doesn't supply ${{{name}}}")
    if not around.is_from_git or around.named_environment.name:  # an environment must not get a laptop's values
        return
    missing = {problem.subject for problem in found if problem.code in _MISSING_FILE and ".env_file" in problem.key}
    for path in missing:
        if path.endswith(ENCRYPTED_SUFFIX):
            continue
        plain = around.shown(path)
        command = shlex.join(("stackd", "secret", "encrypt", plain, "--to", plain + ENCRYPTED_SUFFIX, "--variables"))
        problems.extend_hints(_MISSING_FILE, f"if git ignores it, commit the copy from `{command}`", subject=path, first=True)


def _has_other_env_file(service: ServiceDocument, around: LoadContext) -> bool:
    supplying = (VARIABLES_FILE, around.named_environment.variables_file)
    return any(posixpath.normpath(entry.path).removesuffix(ENCRYPTED_SUFFIX) not in supplying for entry in service.env_file)


def own_env_files(document: StackDocument, around: LoadContext, env_overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the files that take the place of others in the stack's environment, by those others."""
    named = {posixpath.normpath(entry.path) for service in document.services.values() for entry in service.env_file}
    if around.named_environment.name and VARIABLES_FILE not in named:
        return {VARIABLES_FILE: around.named_environment.variables_file, **env_overrides}
    return dict(env_overrides)


def _is_production(environment: NamedEnvironment) -> bool:
    """Return True for the deployment to which the common files belong. Any other suffix marks a copy, such as a preview."""
    if not environment.name:
        return not environment.suffix
    return environment.name in PRODUCTION_NAMES and environment.suffix.lstrip("-_") in ("", *PRODUCTION_NAMES)


def _own_file(around: LoadContext) -> str:
    """Return the encrypted file that has the last word on the variables of the stack's environment."""
    return around.shown(around.named_environment.variables_file + ENCRYPTED_SUFFIX)


def _is_own(path: str, around: LoadContext) -> bool:
    """Return True if a path has the environment's name as a word, as `.env.staging` and `staging/db.yaml` do."""
    name = around.named_environment.name
    return bool(name and re.search(rf"(?<![a-z0-9]){re.escape(name)}(?![a-z0-9])", _in_project(path, around)))


def _mentions(text: str, path: str) -> bool:
    return re.search(rf"(?<![\w./-])(\./)?{re.escape(path)}(\.enc)?(?![\w.-])", text) is not None


def _in_project(path: str, around: LoadContext) -> str:
    return path.removeprefix(around.shown(".") + "/")


def _edit_command(path: str) -> str:
    return f"`stackd secret edit {shlex.quote(path)}`"
