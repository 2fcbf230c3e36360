"""Chooses a repository's production files, and loads them with production's variables."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from stackd.base.errors import Refused, SpecErrors
from stackd.gitops.layout.discovery import StackFile, is_conventional
from stackd.gitops.layout.not_stacks import declared_name, services_in
from stackd.gitops.onboarding.proposed_settings import VariablesIn, propose_settings
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import SETTINGS_FILE, load_settings
from stackd.launch import env_files
from stackd.launch.application import Application, FirstLaunch, load_application, words
from stackd.launch.findings import Findings
from stackd.launch.passwords import TO_GENERATE, offer_passwords, replaced_names
from stackd.launch.repository import Repository, joined
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.passwords import is_password_name
from stackd.spec.yaml.decoding import decoded

_FOR_ALL_STACKS = "; to deploy a repository of several stacks, run `stackd cluster init --server USER@HOST --git URL`"


def configured_stacks(repository: Repository, name: str) -> list[StackFile]:
    """Return the stacks that a source would find today in the repository `name`. Raises SpecErrors."""
    settings, problems = load_settings(repository.tree.files(""))
    if problems:
        raise SpecErrors(problems)
    files = StackReader({}, settings=settings).read(repository.tree, name).files
    return [file if file.is_renamed else _with_written_name(repository, file) for file in files]


def propose_stack(
    repository: Repository, name: str, variables_in: VariablesIn, given: tuple[str, ...], folder: str = ""
) -> StackFile:
    """Choose the files and the name of the stack, for a repository without settings. Raises Refused if that is unclear."""
    proposal = propose_settings(repository.tree, name, variables_in, given)
    found = StackReader({}, settings=proposal.settings).read(repository.tree, name).files
    stacks = nearest_stacks(found, folder) or [file for file in found if not file.folder] or found
    stacks = [file for file in stacks if file.is_declared or is_conventional(file.path)] or stacks
    has_doubts = any("/" not in path and words(path) & {"prod", "production"} for path in proposal.doubtful)
    if len(stacks) != 1 or has_doubts:
        paths = [path for path in repository.tree.paths() if services_in(repository.read(path) or b"")]
        if not paths:
            hint = "commit a Dockerfile, or a compose.yaml with services"
            raise Refused("cli.files.none", "cannot launch: the commit has no Compose file", hint=hint)
        hint = "name them in the order in which they are merged, as in `stackd launch -f compose.yaml -f compose.prod.yaml`"
        if len(stacks) > 1:
            hint += _FOR_ALL_STACKS
        raise Refused("launch.files.unclear", f"cannot tell which files are for production: {', '.join(paths)}", hint=hint)
    file = without_laptop_override(repository, stacks[0])
    if file.is_renamed:
        return file
    return _with_written_name(repository, replace(file, name=name))


def nearest_stacks(stacks: Sequence[StackFile], folder: str) -> list[StackFile]:
    """Return the stacks of `folder`, or else of its nearest parent below the top, as Compose looks for its file."""
    while folder:
        if found := [stack for stack in stacks if stack.folder == folder]:
            return found
        folder = posixpath.dirname(folder)
    return []


def without_laptop_override(repository: Repository, file: StackFile) -> StackFile:
    """Leave out `compose.override.yaml`, unless it was listed, or the base file is incomplete without it."""
    if file.is_declared or not all(services_in(repository.read(file.path) or b"").values()):
        return file
    return replace(file, overrides=())


def only_stack(stacks: list[StackFile], name: str) -> StackFile:
    """Return the configured stack to launch, which `name` selects among several. Raises Refused."""
    chosen = [stack for stack in stacks if name in ("", stack.name)]
    if len(chosen) == 1:
        return chosen[0]
    names = ", ".join(stack.name for stack in stacks) or "none"
    hint = f"select one with --name, or change {SETTINGS_FILE}"
    if len(stacks) > 1:
        hint += _FOR_ALL_STACKS
    raise Refused("launch.files.unclear", f"cannot choose the stack to launch: the repository already has {names}", hint=hint)


def with_values(repository: Repository, file: StackFile, environment: str, values: Mapping[str, bytes | None]) -> Application:
    """Load an application as if production's version of each env file in `values` were committed, unencrypted.

    None stands for a version that the repository already has.
    """
    overrides = {path: env_files.own_version(path, environment) for path in values}
    own = {joined(file.folder, overrides[path]): data for path, data in values.items() if data is not None}
    future = repository.with_files(own)
    application = load_application(_with_own_references(future, file, values), file, environment, overrides)
    examples = list(file.paths)
    for path in (VARIABLES_FILE, *values):
        examples += env_files.examples_of(repository, posixpath.join(file.folder, path))
    texts = {path: repository.text(path) for path in examples}
    return replace(application, repository=future, own_files=tuple(own), examples=texts)


def for_first_launch(
    repository: Repository, file: StackFile, environment: str, values: Mapping[str, bytes | None], first: FirstLaunch
) -> Application:
    """Load an application as `with_values` does. A required password may still be empty, if it can be generated."""

    def load(names: Iterable[str]) -> Application:
        filled = dict(values)
        for name in names:
            filled[VARIABLES_FILE] = env_files.with_value((filled[VARIABLES_FILE] or b"").decode(), name, TO_GENERATE).encode()
        return replace(with_values(repository, file, environment, filled), first_launch=first)

    application = load(())
    required = {problem.subject for problem in application.loaded.problems.errors() if problem.code in env_files.UNSET}
    required = set(filter(is_password_name, required))
    if not (required and values.get(VARIABLES_FILE)):
        return application
    findings = Findings({})
    offer_passwords(load(required), findings)
    return load(required & replaced_names(findings))


def _with_own_references(repository: Repository, file: StackFile, values: Mapping[str, bytes | None]) -> Repository:
    """Let `${NAME}` in production's values mean production's NAME, as it will once they are encrypted.

    In a plain file, it means that of a committed `.env`. So that file gets production's lines too.
    """
    path = joined(file.folder, VARIABLES_FILE)
    committed = repository.read(path)
    own = values.get(VARIABLES_FILE)
    if not (committed and own) or is_encrypted(committed):
        return repository
    return repository.with_files({path: f"{decoded(committed, path)}\n".encode() + own})


def _with_written_name(repository: Repository, file: StackFile) -> StackFile:
    names = (declared_name(repository.read(path) or b"") for path in reversed(file.paths))
    return replace(file, name=next(filter(None, names), file.name))
