"""Finds what would go wrong if a checkout were deployed from git, for `stackd validate`.

From git, neither ignored files nor the shell's variables are available.
"""

from __future__ import annotations

import os
from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.time import Instant
from stackd.cli.checkout_reading import CheckoutReading, read_checkout
from stackd.cli.checkout_review import review_checkout
from stackd.cli.commands.stacks.env_file_checks import env_file_problems, with_ignored_copy
from stackd.cli.enclosing_source import enclosing_source
from stackd.cli.local_readings import LocalReadings
from stackd.cli.local_repository import repository_root
from stackd.cli.stack_files import StackFile, StackLoadResult
from stackd.cli.stack_search import relative_to_root
from stackd.engine.state.host_policy import DATA_FOLDERS, HOST, HOST_GRANTS, cluster_allow_command
from stackd.gitops.builds.secrets import missing_secret_warnings
from stackd.gitops.conflicts.shared_objects import conflicts_between
from stackd.gitops.layout.needs import needed_by
from stackd.gitops.onboarding.stack_needs import allowlist_entries, denied_host_access
from stackd.manager.sources.plans.empty_cluster import EmptyCluster
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.env.interpolate import UNSET
from stackd.spec.env.variables import UNAVAILABLE
from stackd.spec.hazards import Hazard, without_warnings_of
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.schema_check import stack_editor_warnings

_GIT_WARNINGS = (
    "build.base.bad",
    "spec.variable.commit",
    UNSET,
    "spec.mount.read_only",
    "spec.mount.database_file",
    UNAVAILABLE,
)


def check_as_source(root: Path, environment: NamedEnvironment, now: Instant, exported: Container[str]) -> StackLoadResult:
    """Return the stacks that a new source would find in the checkout `root`, with all their problems.

    The managers are assumed to have the `exported` variables that a `.env` file can't supply.
    """
    try:
        reading = read_checkout(root, environment, {})
    except StackdError as error:
        return StackLoadResult(0, (), (_from_git(Problem(error.code, error.message, Position(str(root)), error.hint)),))
    result = reading.result()
    of_git = list(_deployment_problems(reading, now))
    problems = []
    for problem in of_git:
        is_exported = problem.code in (UNAVAILABLE, UNSET) and problem.subject in exported
        problems.append(_from_git(replace(problem, severity="warning") if is_exported else problem))
    editor_warnings = (relative_to_root(root, warning) for warning in stack_editor_warnings(reading.found.stacks))
    warnings = without_warnings_of(_hazards(reading), result.warnings)
    problems += [warning for warning in (*warnings, *editor_warnings) if warning not in of_git]
    problems += map(reading.located, review_checkout(reading))
    return replace(result, problems=tuple(problems))


def git_source_warnings(
    root: Path, known: Sequence[Problem], environment: NamedEnvironment, now: Instant, loaded: Sequence[StackFile] = ()
) -> Iterator[Problem]:
    """Yield the problems that the checkout `root` would have if it were deployed from git, except those already `known`.

    They are warnings, because the files may be deployed in another way. A directory outside a repository has none. The stacks
    that were `loaded` aren't loaded again if git would give the same result.
    """
    if repository_root(root.resolve()) is None:
        return
    try:
        reading = read_checkout(root, environment, {}, load=LocalReadings(loaded).load)
    except StackdError:
        return  # the directory is ignored by git, so it isn't deployed from there
    seen = {(problem.code, problem.position) for problem in known}
    for problem in _deployment_problems(reading, now):
        if (problem.code, problem.position) not in seen:
            yield _from_git(replace(problem, severity="warning"))


def _hazards(reading: CheckoutReading) -> list[Hazard]:
    return [hazard for stack in reading.found.stacks for hazard in stack.hazards]


def _from_git(problem: Problem) -> Problem:
    return replace(problem, message=f"from git: {problem.message}")


def _deployment_problems(reading: CheckoutReading, now: Instant) -> Iterator[Problem]:
    """Yield a source's errors, and the warnings that concern only a deployment from git."""
    stacks = reading.found.stacks
    errors = reading.found.all_errors
    if enclosing_source(reading.folder)[0] != Path(os.path.abspath(reading.folder)):
        errors = tuple(error for error in errors if not error.code.startswith("environment."))  # those settings list them
    warnings = (warning for stack in stacks for warning in stack.warnings if warning.code in _GIT_WARNINGS)
    problems = (
        *(with_ignored_copy(reading, error) for error in errors),
        *_refusals(reading, now),
        *without_warnings_of(_hazards(reading), warnings),
        *(warning for stack in stacks for warning in missing_secret_warnings(stack)),
        *(warning for stack in stacks for warning in _host_access(stack)),
    )
    of_env_files = env_file_problems(reading)
    explained = {problem.subject for problem in of_env_files if problem.code == UNAVAILABLE}  # with the file that lacks it
    yield from (reading.located(problem) for problem in problems if problem.code != UNSET or problem.subject not in explained)
    yield from (relative_to_root(reading.folder, problem) for problem in of_env_files)


def _refusals(reading: CheckoutReading, now: Instant) -> Iterator[Problem]:
    """Yield what an empty cluster refuses of a commit: of its cluster file, and then of all its stacks together."""
    tree = reading.tree
    stacks = reading.found.stacks
    needed = needed_by((stack.spec.name for stack in stacks), reading.found.settings)
    cluster = EmptyCluster(now)
    try:
        yield from cluster.declare(read_cluster_file(tree.files(""))) if CLUSTER_FILE in tree.names_in("") else ()
    except SpecErrors as error:
        yield from error.problems
    conflicts = list(conflicts_between(stacks))  # admission would name only a stack's first one, and no line
    yield from (problem for _, problem in conflicts)
    yield from (problem for stack in stacks for problem in stack.unsupported_keys())
    yield from (problem for stack in stacks for problem in cluster.hazard_errors(stack, needed))
    yield from cluster.split_folder_errors(stacks)
    reported = {name for name, _ in conflicts}
    yield from cluster.refusals([one for one in stacks if one.spec.name not in reported], reading.environment).values()


def _host_access(stack: LoadedStack) -> Iterator[Problem]:
    """Yield one warning if the stack uses host paths or privileges that a new cluster doesn't allow by default."""
    if denied := denied_host_access(stack.spec, DATA_FOLDERS):
        service, access = denied[0]
        more = f" (and {len(denied) - 1} more)" if len(denied) > 1 else ""
        entries = allowlist_entries(denied)
        hint = f"run `{cluster_allow_command(entries)}`"
        if HOST in entries:
            hint = f"pass `--allow host` to `stackd source add` or `stackd source update`; that {HOST_GRANTS}"
        yield Problem(
            "policy.path" if access.path else "policy.host",
            f"{service} {access.what}{more}, which by default is not allowed in a cluster made with `stackd cluster init`",
            stack.sources.position(f"services.{service}.{access.key}"),
            hint,
            severity="warning",
        )
