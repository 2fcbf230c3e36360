"""`stackd validate`: check stack files for errors. No daemon is needed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import click

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.base.time import Instant
from stackd.cli.checkout_sources import current_checkout
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, file_options, output_option, path_arguments
from stackd.cli.environment_overlaps import local_overlaps
from stackd.cli.render.humanize import count, format_times
from stackd.cli.stack_files import StackLoadResult, check_stacks, settings_problems
from stackd.cli.stack_loading import StackFile, named_environment
from stackd.cli.stack_search import listed_environments, relative_to_root
from stackd.cli.stack_selection import SelectionError, StackSelection
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.diagnostics.report import format_problems, format_summarized, problem_record
from stackd.spec.hazards import without_warnings_of
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.schema_check import editor_warnings, stack_editor_warnings
from stackd.spec.syntax.cron import next_times


@click.command(
    epilog=example("stackd validate -f stacks/", "stackd validate --git -f .", "stackd validate -f web.yaml -o github")
)
@path_arguments
@file_options
@click.option(
    "--git",
    "from_git",
    is_flag=True,
    help="Read the directory as a git source would, and report anything that it would reject as an error.",
)
@click.option("--all", "show_all", is_flag=True, help="List each harmless warning instead of a one-line summary.")
@output_option("table", "json", "github", "sarif")
@pass_invocation
@click.pass_context
def validate(ctx: click.Context, invocation: Invocation, selection: StackSelection, from_git: bool, show_all: bool) -> None:
    """Validate stack files.

    Reports all problems, including those for which an empty cluster would refuse a stack. For a directory, also checks its
    source settings (.stackd.yaml) and cluster file, and in a git checkout, warns of anything that would prevent a deployment
    from git. Without --environment, every environment that .stackd.yaml lists is checked. No daemon is needed. Exits with 1 if
    there are errors.

    In a git checkout, the path defaults to the folder with .stackd.yaml or a Compose file, or else to the checkout's root.
    """
    if not selection.paths and (top := current_checkout()) is not None:
        from stackd.cli.checkout_defaults import deployed_folder  # lazy import: it runs git

        selection = replace(selection, paths=(deployed_folder(top),))
    roots = [path for path in map(Path, selection.paths) if path.is_dir()]
    if from_git and len(roots) != len(selection.paths):
        raise click.UsageError("--git needs the directory that the git source deploys from, not a file")
    findings = _check_all(invocation, selection, roots, from_git)
    match invocation.output:
        case "json":
            from stackd.cli.render.formats import document

            click.echo(document("ValidationReport", _report(findings, invocation.now())))
        case "github":
            for problem in findings.problems:
                click.echo(_github_line(problem))
            click.echo(_summary(findings), err=True)
        case "sarif":
            from stackd.cli.render.sarif import sarif

            click.echo(sarif(findings.problems))
            click.echo(_summary(findings), err=True)
        case _:
            _print_text(findings, show_all, invocation.now())
    if findings.errors:
        ctx.exit(1)


def _check_all(invocation: Invocation, selection: StackSelection, roots: list[Path], from_git: bool) -> StackLoadResult:
    """Check the stacks in all environments, and the cluster files, whose directories need no stacks."""
    named = [path for path in selection.paths if Path(path).name == CLUSTER_FILE]
    folders = [path.parent for path in (*map(Path, named), *(one for root in roots for one in _cluster_files(root)))]
    selection = replace(selection, paths=tuple(path for path in selection.paths if path not in named))
    findings = StackLoadResult(0, (), (), {})
    problems = [relative_to_root(folder, one) for folder in folders for one in _cluster_problems(folder, invocation.now())]
    if selection.paths or not named:
        selections = {name: replace(selection, environment=name) for name in _environments(selection)}
        known = problems if folders else None
        results = {name: _check(invocation, one, roots, from_git, known) for name, one in selections.items()}
        findings = _combined(results)
        if findings.files:
            loaded = {selections[name]: result.stacks for name, result in results.items()}
            problems += local_overlaps(selection, invocation.environment, as_source=from_git, loaded=loaded)
    return replace(findings, files=findings.files + len(folders), problems=(*findings.problems, *problems))


def _cluster_files(root: Path) -> list[Path]:
    return sorted((*root.glob(CLUSTER_FILE), *root.glob(f"*/{CLUSTER_FILE}")))


def _cluster_problems(folder: Path, now: Instant) -> Sequence[Problem]:
    from stackd.manager.sources.plans.empty_cluster import EmptyCluster  # lazy import: `stackd --help` loads this module

    try:
        file = read_cluster_file(DirectoryFiles(folder))
    except SpecErrors as error:
        return error.problems
    return [*EmptyCluster(now).declare(file), *editor_warnings("cluster", file.files[CLUSTER_FILE], CLUSTER_FILE)]


def _stack_problems(files: Sequence[StackFile], environment: NamedEnvironment, now: Instant) -> Iterator[Problem]:
    """Yield what a cluster or an editor would object to in each stack alone. Only a source deploys them together."""
    if not files:
        return
    from stackd.manager.sources.plans.empty_cluster import EmptyCluster

    stacks = [file.loaded for file in files]
    needed = {name for file in files for name in file.needs}
    cluster = EmptyCluster(now)
    for stack in stacks:
        yield from stack.unsupported_keys()
        yield from cluster.hazard_errors(stack, needed)
        yield from cluster.refusals([stack], environment).values()
    yield from stack_editor_warnings(stacks)


def _environments(selection: StackSelection) -> list[str]:
    """Return the environments (such as staging) to validate: the one given with `--environment`, or else all that
    `.stackd.yaml` lists for the selected paths.
    """
    return [selection.environment] if selection.environment else listed_environments(selection.paths) or [""]


def _check(
    invocation: Invocation, selection: StackSelection, roots: list[Path], from_git: bool, known: Sequence[Problem] | None
) -> StackLoadResult:
    """Check one environment. `known` has the problems of the cluster files, or is None if there is no such file."""
    if from_git and selection.is_plain:
        return _check_as_source(invocation, selection, roots, known)
    try:
        findings = check_stacks(selection, invocation.environment, checks_settings=True)
    except StackdError as error:
        if known is None or error.code != "cli.files.none":
            raise
        findings = StackLoadResult(0, (), (), {})
    environment = named_environment(selection)
    own = _stack_problems(findings.stacks, environment, invocation.now())
    hazards = (hazard for stack in findings.stacks for hazard in stack.loaded.hazards)
    problems = [*without_warnings_of(hazards, findings.problems), *own, *settings_problems(selection, findings)]
    if from_git:  # no source has the other options, so the files are checked both with and without them
        problems += _unknown(_check_as_source(invocation, selection, roots, ()).problems, [*problems, *(known or ())])
        return replace(findings, problems=tuple(problems))
    for root in roots:
        from stackd.cli.commands.stacks.git_checks import git_source_warnings  # lazy import: single files don't need it

        problems += git_source_warnings(root, (*problems, *(known or ())), environment, invocation.now(), findings.stacks)
    return replace(findings, problems=tuple(problems))


def _check_as_source(
    invocation: Invocation, selection: StackSelection, roots: list[Path], known: Sequence[Problem] | None
) -> StackLoadResult:
    """Check one environment in each directory as its source would read it, and so without the files that git ignores."""
    from stackd.cli.commands.stacks.git_checks import check_as_source  # lazy import: single files don't need it

    if not roots:
        raise SelectionError("no stack files specified")
    results = [check_as_source(root, named_environment(selection), invocation.now(), invocation.environment) for root in roots]
    findings = StackLoadResult(
        files=sum(result.files for result in results),
        stacks=tuple(stack for result in results for stack in result.stacks),
        problems=tuple(problem for result in results for problem in _unknown(result.problems, known or ())),
        skipped={path: reason for result in results for path, reason in result.skipped.items()},
    )
    is_elsewhere = any(reason.startswith(OTHER_ENVIRONMENT) for reason in findings.skipped.values())
    if known is None and not (findings.files or findings.errors or is_elsewhere):
        message = f"no stack file in {', '.join(selection.paths)}"
        raise StackdError("cli.files.none", message, hint="name the file stack.yaml, and don't let git ignore it")
    return findings


def _unknown(problems: Sequence[Problem], known: Sequence[Problem]) -> list[Problem]:
    """Return the `problems` that none of the `known` ones reports at least as severely."""
    seen = {(problem.code, problem.position, severity) for problem in known for severity in (problem.severity, "warning")}
    return [problem for problem in problems if (problem.code, problem.position, problem.severity) not in seen]


def _combined(results: dict[str, StackLoadResult]) -> StackLoadResult:
    """Combine the validation results of several environments. A problem that occurs in only some environments gets their names
    as a prefix.
    """
    first, *others = results.values()
    if not others:
        return first
    found_in: dict[Problem, list[str]] = {}
    for name, result in results.items():
        for problem in dict.fromkeys(result.problems):
            found_in.setdefault(problem, []).append(name)
    problems = tuple(
        one if len(names) == len(results) else replace(one, message=f"in {', '.join(names)}: {one.message}")
        for one, names in found_in.items()
    )
    skipped = {path: why for path, why in first.skipped.items() if not why.startswith(OTHER_ENVIRONMENT)}
    return StackLoadResult(max(result.files for result in results.values()), first.stacks, problems, skipped)


def _print_text(findings: StackLoadResult, show_all: bool, now: Instant) -> None:
    if findings.problems:
        click.echo((format_problems if show_all else format_summarized)(findings.problems))
    for line in findings.skipped_lines():
        click.echo(line)
    for name, times in _next_runs(findings, now).items():
        click.echo(f"{name} runs next on {format_times(times)}")
    click.echo(_summary(findings))


def _next_runs(findings: StackLoadResult, now: Instant) -> dict[str, tuple[str, ...]]:
    """Return the next scheduled run times of each job that has a schedule, by service name."""
    return {
        f"{stack.loaded.spec.name}_{service.name}": next_times(run.schedule, run.time_zone, now)
        for stack in findings.stacks
        for service in stack.loaded.spec.services
        if (run := service.settings.run) is not None and run.schedule
    }


def _summary(findings: StackLoadResult) -> str:
    """Return a summary such as "2 files, 3 errors", including the number of warnings if there are any."""
    parts = [count(findings.files, "file"), count(len(findings.errors), "error")]
    if findings.warnings:
        parts.append(count(len(findings.warnings), "warning"))
    return ", ".join(parts)


def _report(findings: StackLoadResult, now: Instant) -> dict[str, object]:
    return {
        "files": findings.files,
        "errors": len(findings.errors),
        "warnings": len(findings.warnings),
        "items": [problem_record(problem) for problem in findings.problems],
        **({"next_runs": next_runs} if (next_runs := _next_runs(findings, now)) else {}),
        **({"skipped": [{"path": path, "reason": why} for path, why in findings.skipped.items()]} if findings.skipped else {}),
    }


def _github_line(problem: Problem) -> str:
    """Format a problem as an escaped GitHub Actions workflow command, which annotates the line in a pull request."""
    position = problem.position or Position(file="")
    fields = {"file": position.file, "line": position.line, "col": position.column, "title": problem.code}
    properties = ",".join(f"{key}={_escaped(str(value), property=True)}" for key, value in fields.items() if value)
    text = f"{problem.message} ({problem.hint})" if problem.hint else problem.message
    return f"::{problem.severity} {properties}::{_escaped(text)}"


def _escaped(text: str, *, property: bool = False) -> str:
    escaped = text.replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")
    return escaped.replace(":", "%3A").replace(",", "%2C") if property else escaped
