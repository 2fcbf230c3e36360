"""Previews local stack files as they would be deployed from git, for `stackd plan` and `stackd validate`.

From git, relative bind mounts become archives and volumes, and neither ignored files nor the shell's variables are available.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.time import Instant
from stackd.cli.local_repository import repository_root
from stackd.cli.stack_files import StackFile
from stackd.cli.stack_search import relative_to_root
from stackd.engine.state.host_policy import DATA_FOLDERS
from stackd.gitops.conflicts.shared_objects import conflicts_between
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.env import dotenv
from stackd.spec.env.commit_id import COMMIT_VARIABLE
from stackd.spec.env.encrypted import is_encrypted
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.env.passwords import passwords_in
from stackd.spec.env.variables import UNAVAILABLE
from stackd.spec.load import LoadedStack
from stackd.spec.load_context import COMPOSE_DIALECT, FileText
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import MountType, StackSpec

if TYPE_CHECKING:
    from stackd.gitops.layout import discovery
    from stackd.gitops.trees.git_tree import GitTree


def may_differ_from_git(files: Sequence[StackFile]) -> bool:
    """Return True if any of the stacks has a bind mount or names the commit's ID, which a git source treats differently."""
    for inputs in filter(None, (file.inputs for file in files)):
        texts = (inputs.text, *(override.text for override in inputs.overrides))
        if any(COMMIT_VARIABLE.encode() in text for text in texts):
            return True
    mounts = (mount for file in files for service in file.spec.services for mount in service.task.container.mounts)
    return any(mount.type is MountType.BIND for mount in mounts)


def as_committed(files: Sequence[StackFile], names: frozenset[str]) -> tuple[StackSpec, ...]:
    """Return the stack specs of `files`. The stacks in `names` are loaded as if they were deployed from git, which changes
    their relative bind mounts. Raises SpecErrors if their mounted files can't be sent to nodes.
    """
    from stackd.cli.checkout import checkout_tree  # lazy import: takes 0.1 s, and few plans need it

    trees, specs = {}, []
    for file in files:
        if file.spec.name not in names or not may_differ_from_git((file,)):
            specs.append(file.spec)
            continue
        folder = Path(os.path.abspath(file.path)).parent.resolve()
        top = repository_root(folder) or folder
        if top not in trees:
            trees[top] = checkout_tree(top)
        packer = trees[top].files(os.path.relpath(folder, top)).packer
        assert packer is not None
        specs.append(msgspec.structs.replace(file.spec, services=file.load_from_git(packer).spec.services))
    return tuple(specs)


def git_source_problems(
    root: Path,
    known: Sequence[Problem],
    environment: NamedEnvironment,
    now: Instant,
    *,
    strict: bool,
    exported: Container[str] = (),
) -> Iterator[Problem]:
    """Yield the problems that the checkout `root` would have if it were deployed from git, except those already `known`. They
    are errors if `strict`, and otherwise warnings, because the files may be deployed in another way. Without `strict`, a
    directory outside a git repository is not checked. The managers are assumed to have the `exported` variables that a `.env`
    file can't supply.
    """
    from stackd.cli.checkout import checkout_tree, ignored_files  # lazy import: takes 0.1 s
    from stackd.gitops.builds.secrets import missing_secret_warnings
    from stackd.gitops.reader import StackReader

    if not strict and repository_root(root.resolve()) is None:
        return
    try:
        tree = checkout_tree(root)
        found = StackReader({}, named_environment=environment).read(tree, root.resolve().name)
    except StackdError as error:
        if strict:
            yield Problem(error.code, f"from git: {error.message}", Position(str(root)), error.hint)
        return  # the directory is ignored by git, so it isn't deployed from there
    errors = (
        *(one for one in found.problems if not one.code.startswith("environment.")),  # they depend on enclosing settings
        *(one.problem for one in found.broken),
        *_lost_variables(root, tree, found.files),
        *(problem for stack in found.stacks for problem in _missing_variables(stack)),
        *_refusals(tree, found.stacks, environment, now),
    )
    warnings = (
        *(one for stack in found.stacks for one in stack.warnings if one.code in _GIT_WARNINGS),
        *(warning for stack in found.stacks for warning in missing_secret_warnings(stack)),
        *(one for stack in found.stacks for one in _host_access(stack)),
        *map(_ignored_file, ignored_files(root, tree, _optional_files(found.stacks))),
        *_plain_passwords(root, tree, found.stacks),
    )
    seen = {(one.code, one.position, severity) for one in known for severity in (one.severity, "warning")}
    for problem in (relative_to_root(root, one) for one in (*errors, *warnings)):
        is_strict = strict and not (problem.code == UNAVAILABLE and problem.subject in exported)
        severity = problem.severity if is_strict else "warning"
        if (problem.code, problem.position, severity) not in seen:
            yield replace(problem, message=f"from git: {problem.message}", severity=severity)


def _refusals(tree: GitTree, stacks: Sequence[LoadedStack], environment: NamedEnvironment, now: Instant) -> Iterator[Problem]:
    """Yield what an empty cluster refuses of a commit: of its cluster file, and then of all its stacks together."""
    from stackd.manager.sources.empty_cluster import EmptyCluster

    cluster = EmptyCluster(now)
    try:
        yield from cluster.declare(read_cluster_file(tree.files(""))) if CLUSTER_FILE in tree.names_in("") else ()
    except SpecErrors as error:
        yield from error.problems
    conflicts = list(conflicts_between(stacks))  # admission would name only a stack's first one, and no line
    yield from (problem for _, problem in conflicts)
    yield from (problem for stack in stacks for problem in stack.unsupported_keys())
    reported = {name for name, _ in conflicts}
    yield from cluster.refusals([one for one in stacks if one.spec.name not in reported], environment).values()


def _lost_variables(root: Path, tree: GitTree, files: Sequence[discovery.StackFile]) -> Iterator[Problem]:
    """Yield a problem for each variable that a stack takes from a `.env` file that git ignores."""
    from stackd.cli.checkout import ignored_variables
    from stackd.gitops.onboarding.stack_needs import needs_of_stacks
    from stackd.gitops.settings.file import load_settings

    ignored = ignored_variables(root, tree, files)
    files = [file for file in files if file.folder in ignored]
    for file, needs in zip(files, needs_of_stacks(files, tree, load_settings(tree.files(""))[0], ignored), strict=True):
        for name in sorted(ignored[file.folder].keys() & needs.variables):
            yield Problem(
                UNAVAILABLE,
                f"${{{name}}} would be empty or its default, because git ignores the .env that sets it",
                Position(file.path),
                f"run `{_encrypt_command(root / file.folder / dotenv.VARIABLES_FILE)}`, and commit the result",
                severity="error" if needs.stack.dialect == COMPOSE_DIALECT else "warning",
                subject=name,
            )


def _missing_variables(stack: LoadedStack) -> Iterator[Problem]:
    """Yield an error for each unset variable of a stack that keeps its variables encrypted in git."""
    if not stack.spec.variable_files:
        return
    path = stack.spec.variable_files[0].path
    for warning in stack.warnings:
        if warning.code == "spec.variable.unset":
            message = f"${{{warning.subject}}} would be empty, because {path} doesn't set it"
            hint = f"add it with `stackd secret edit {shlex.quote(path)}`, as `{warning.subject}=` if it is meant to be empty"
            yield replace(warning, code=UNAVAILABLE, message=message, hint=hint, severity="error")


def _plain_passwords(root: Path, tree: GitTree, stacks: Sequence[LoadedStack]) -> Iterator[Problem]:
    """Yield a warning for each of the stacks' env files that would be committed with a readable password."""
    for path in sorted({_from_root(stack, path) for stack in stacks for path in stack.env_files}):
        try:
            lines = tree.files("").read(path).split(b"\n")
        except StackdError:
            continue  # git doesn't have it
        plain = b"\n".join(line for line in lines if not is_encrypted(line) and not line.startswith(b"sops_"))
        values = dotenv.parse(FileText(plain, path), {}, Problems(), as_compose=True)
        names = [name for name, value in values.items() if passwords_in(name, value) and not value.startswith(("/", "{{"))]
        if names:
            message = f"{path} is not ignored by git, and has what looks like a plain password in {', '.join(names)}"
            remedy = f"take the file out of git, run `{_encrypt_command(root / path)}`"
            if path.endswith(ENCRYPTED_SUFFIX):
                remedy = "encrypt its values into a new file that doesn't leave these names plain"
            hint = f"{remedy}, and change any password that was pushed"
            yield Problem("spec.env_file.secret", message, Position(path), hint, severity="warning")


def _encrypt_command(path: Path) -> str:
    """Return the command that puts variables into an env file's encrypted copy, without replacing those that it has."""
    from stackd.security.sops.file import is_variable_file  # lazy import: most validations need no cryptography

    copy = f"{path}{ENCRYPTED_SUFFIX}"
    if Path(copy).exists():
        return shlex.join(("stackd", "secret", "edit", copy))
    command = ["stackd", "secret", "encrypt", str(path), "--to", copy]
    if not is_variable_file(copy):
        command.append("--variables")
    return shlex.join(command)


_GIT_WARNINGS = ("build.base.bad", "spec.variable.commit", "spec.variable.unset", "spec.mount.read_only", UNAVAILABLE)


def _optional_files(stacks: Sequence[LoadedStack]) -> set[str]:
    """Return the paths of the files that loading `stacks` tried to read, such as `.env`. Loading succeeded, so any of them that
    is missing is optional. Those that have an encrypted copy are left out.
    """
    paths = {_from_root(stack, path) for stack in stacks for path in stack.side_files}
    copies = {file.path for stack in stacks for file in stack.spec.variable_files}
    copies |= {secret.encrypted for stack in stacks for secret in stack.spec.secrets}
    return {path for path in paths if path + ENCRYPTED_SUFFIX not in copies}


def _from_root(stack: LoadedStack, path: str) -> str:
    return os.path.normpath(os.path.join(os.path.dirname(stack.file), path))


def _ignored_file(path: str) -> Problem:
    message = f"{path} is ignored by git, so the stack is deployed without its values"
    hint = "run `stackd import repo` on the checkout to see how to provide the values that git doesn't have"
    return Problem("spec.file.missing", message, Position(path), hint, severity="warning")


def _host_access(stack: LoadedStack) -> Iterator[Problem]:
    """Yield one warning if the stack uses host paths or privileges that a new cluster doesn't allow by default."""
    from stackd.gitops.onboarding.stack_needs import allow_command, allowlist_entries, denied_host_access

    if denied := denied_host_access(stack.spec, DATA_FOLDERS):
        service, access = denied[0]
        more = f" (and {len(denied) - 1} more)" if len(denied) > 1 else ""
        yield Problem(
            "policy.path" if access.path else "policy.host",
            f"{service} {access.what}{more}, which by default is not allowed in a cluster made with `stackd cluster init`",
            stack.sources.position(f"services.{service}.{access.key}"),
            f"run `{allow_command(allowlist_entries(denied))}`",
            severity="warning",
        )
