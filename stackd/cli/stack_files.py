"""Loads and validates the stack files selected with `-f`, by the same rules as when they are deployed from git.

All problems in all files are collected in one pass. Two files that define the same stack are also an error.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import click

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.cli.core.options import StackSelection
from stackd.gitops.directory import DirectoryFiles, DirectoryTree
from stackd.gitops.discovery import drop_used_override_warnings, filter_load_problems, find_stack_files, is_override
from stackd.spec.load import LoadedDocument, LoadedStack, load_document, load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.problems import in_file_order
from stackd.spec.report import format_problems
from stackd.spec.stack import StackSpec


@dataclass(frozen=True, slots=True)
class StackFile:
    """A loaded stack file and its path."""

    path: str
    loaded: LoadedStack

    @property
    def spec(self) -> StackSpec:
        return self.loaded.spec

    def position(self, key: str) -> Position | None:
        """Return the file position of `key` (such as `services.web.image`), or of its nearest ancestor."""
        return self.loaded.sources.position(key)


@dataclass(frozen=True, slots=True)
class StackLoadResult:
    """The result of loading stack files: the stacks that loaded, and all errors and warnings."""

    files: int
    stacks: tuple[StackFile, ...]
    problems: tuple[Problem, ...]

    @property
    def errors(self) -> tuple[Problem, ...]:
        return tuple(problem for problem in self.problems if problem.severity == "error")

    @property
    def warnings(self) -> tuple[Problem, ...]:
        return tuple(problem for problem in self.problems if problem.severity != "error")


def read_merged_document(selection: StackSelection, environment: Mapping[str, str]) -> LoadedDocument:
    """Merge the stack files given with `-f`, in order, into one Compose document. Warnings are printed to stderr.

    Raises SpecErrors if a file is malformed, and the same errors as `check_stacks`.
    """
    candidates, problems = _candidates(selection)
    if any(problem.severity == "error" for problem in problems):
        raise SpecErrors(problems)
    candidate = _merged(selection, candidates)
    loaded = load_document(
        candidate.files.text(candidate.file),
        _load_context(candidate, selection, environment),
        _overrides(candidate, selection),
    )
    loaded.problems.raise_form_errors()
    unused = _unused_name(selection, loaded.document.name, loaded.sources.position("name"))
    if warnings := (*problems, *loaded.problems.warnings(), *unused):
        click.echo(format_problems(warnings), err=True)
    return loaded


def read_stacks(selection: StackSelection, environment: Mapping[str, str]) -> tuple[StackFile, ...]:
    """Load the selected stack files. Warnings are printed to stderr.

    Raises SpecErrors with every problem found, and the same errors as `check_stacks`.
    """
    findings = check_stacks(selection, environment)
    if findings.errors:
        raise SpecErrors(findings.problems)
    if findings.warnings:
        click.echo(format_problems(findings.warnings), err=True)
    return findings.stacks


def check_stacks(selection: StackSelection, environment: Mapping[str, str]) -> StackLoadResult:
    """Load the selected stack files and collect all problems. If a stack name is given, merge the files in order into one
    stack.

    Raises click.UsageError if no path is given, and StackdError (`source.unreadable` or `spec.file.missing`) if a path or an
    env file can't be read.
    """
    candidates, problems = _candidates(selection)
    if selection.name is not None or selection.project_name is not None:
        candidates = [_merged(selection, candidates)]
    stacks: list[StackFile] = []
    for candidate in candidates:
        loaded = _load(candidate, selection, environment, problems)
        if loaded is not None:
            stacks.append(StackFile(candidate.display_path, loaded))
            problems += loaded.warnings
            problems += _unused_name(selection, loaded.spec.name, loaded.sources.position("name"))
    problems += _duplicate_stack_problems(stacks)
    read = {posixpath.join(posixpath.dirname(stack.path), path) for stack in stacks for path in stack.loaded.side_files}
    return StackLoadResult(len(candidates), tuple(stacks), _deduplicate(drop_used_override_warnings(problems, lambda: read)))


def settings_problems(selection: StackSelection, findings: StackLoadResult) -> tuple[Problem, ...]:
    """Validate the GitOps settings file (.stackd.yaml) of each selected directory, and return the problems."""
    roots = [path for path in map(Path, selection.paths) if path.is_dir()]
    if not roots:
        return ()
    from stackd.gitops.settings import (
        load_settings,  # lazy import: takes 0.1 s
        warn_unknown_names,
    )

    problems: list[Problem] = []
    for root in roots:
        settings, wrong = load_settings(DirectoryFiles(root))
        if not findings.errors:
            files = {stack.spec.name: os.path.relpath(stack.path, root) for stack in findings.stacks}
            wrong = (*wrong, *warn_unknown_names(settings, files))
        problems += [_relative_to_root(root, problem) for problem in wrong]
    return tuple(problems)


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A stack file to load, with its directory, file name, display path, default stack name and override files.

    `was_named` is True if the user specified the file itself rather than its directory.
    """

    files: DirectoryFiles
    file: str
    display_path: str
    name: str
    overrides: tuple[_Candidate, ...] = ()
    was_named: bool = False


def _candidates(selection: StackSelection) -> tuple[list[_Candidate], list[Problem]]:
    """Find the selected stack files. Return them with any problems found during discovery."""
    if not selection.paths:
        ctx = click.get_current_context()
        raise click.UsageError(f"no stack files specified; use -f, for example: {ctx.command_path} -f stack.yaml", ctx)
    candidates: list[_Candidate] = []
    problems: list[Problem] = []
    for path in map(Path, selection.paths):
        found, ambiguous = _in_directory(path) if path.is_dir() else ([_explicit_file(path, selection.project_directory)], [])
        candidates += found
        problems += ambiguous
    if not candidates and not problems:
        message = f"no stack file in {', '.join(selection.paths)}"
        raise StackdError("cli.files.none", message, hint="name the file stack.yaml, or pass its path with -f")
    return candidates, problems


def _load_context(candidate: _Candidate, selection: StackSelection, environment: Mapping[str, str]) -> LoadContext:
    """Return the settings for loading one stack file: its default stack name, variables, Compose profiles and base directory.
    Paths in the file are relative to `--project-directory`, or else to the file's own directory.
    """
    folder = selection.project_directory
    return LoadContext(
        candidate.display_path,
        selection.name or candidate.name,
        candidate.files if folder is None else DirectoryFiles(Path(folder), confined=False),
        environment,
        variable_files=_variable_files(selection.env_files) if selection.env_files else None,
        profiles=frozenset(selection.profiles),
        folder=folder,
    )


def _variable_files(paths: Sequence[str]) -> tuple[FileText, ...]:
    return tuple(FileText(_variable_file(path), path) for path in paths)


def _variable_file(path: str) -> bytes:
    try:
        return DirectoryFiles(Path(), confined=False).read(path)
    except StackdError as error:
        raise StackdError(error.code, error.message, hint="--env-file paths are relative to the current directory") from error


def _merged(selection: StackSelection, candidates: Sequence[_Candidate]) -> _Candidate:
    """Combine the stack files given with `-f` into one stack, in which later files override the first and paths are relative to
    the first.

    Files in a directory are separate stacks, so a directory with more than one stack file raises click.UsageError.
    """
    if len(candidates) != len(selection.paths):
        paths = ", ".join(selection.paths)
        message = f"only individual files can be merged into one stack; {paths} has {len(candidates)} stack files"
        raise click.UsageError(message, click.get_current_context())
    return replace(candidates[0], overrides=tuple(candidates[1:]))


def _overrides(candidate: _Candidate, selection: StackSelection) -> tuple[FileText, ...]:
    """Return the contents of the Compose override files to merge over a stack file. A stack name given with `--project-name` is
    added as a last override that sets only the name, so it is validated like any file.
    """
    texts = [FileText(other.files.text(other.file), other.display_path) for other in candidate.overrides]
    if selection.project_name is not None:
        from stackd.spec.yaml_writer import yaml_text

        texts.append(FileText(yaml_text({"name": selection.project_name}).encode(), "--project-name"))
    return tuple(texts)


def _unused_name(selection: StackSelection, name: str, position: Position | None) -> tuple[Problem, ...]:
    """Return a warning if the default stack name given with `--name` is ignored, because the stack files set a different
    `name`.
    """
    wanted = selection.name
    if wanted is None or selection.project_name is not None or name in ("", wanted):
        return ()
    message = f'the stack is named "{name}" in the file, so "{wanted}" is ignored'
    hint = f"-n only applies if the files set no name; use -p {wanted} to override it"
    return (Problem("cli.name.unused", message, position, hint, severity="warning"),)


def _in_directory(root: Path) -> tuple[list[_Candidate], list[Problem]]:
    """Find the stack files in a directory, by the same rules as in a git repository that the cluster deploys from."""
    tree = DirectoryTree(root, confined=False)
    found, problems = find_stack_files(tree.paths(), root.resolve().name)
    candidates = [
        _Candidate(
            tree.files(file.folder), posixpath.basename(file.path), _display_path(root / file.path), _display_path(file.name)
        )
        for file in found
    ]
    return candidates, [_relative_to_root(root, problem) for problem in problems]


def _relative_to_root(root: Path, problem: Problem) -> Problem:
    if problem.position is None:
        return problem
    return replace(problem, position=replace(problem.position, file=_display_path(root / problem.position.file)))


def _display_path(path: str | Path) -> str:
    """Return a path as printable text. Bytes that aren't valid UTF-8 are replaced."""
    return os.fsencode(path).decode(errors="replace")


def _explicit_file(path: Path, project_directory: str | None) -> _Candidate:
    """Prepare a file that the user named with `-f` for loading as a stack file, whatever it is called.

    A file with a standard name, such as stack.yaml, takes its default stack name from the project directory.
    """
    folder = path.resolve().parent
    project = folder if project_directory is None else Path(project_directory).resolve()
    found, _ = find_stack_files([path.name], project.name)
    name = found[0].name if found else path.stem
    return _Candidate(
        DirectoryFiles(folder, confined=False), path.name, _display_path(path), _display_path(name), was_named=True
    )


def _load(
    candidate: _Candidate, selection: StackSelection, environment: Mapping[str, str], problems: list[Problem]
) -> LoadedStack | None:
    """Load a stack. On failure, append the errors to `problems` and return None."""
    load_context = _load_context(candidate, selection, environment)
    try:
        return load_stack(candidate.files.text(candidate.file), load_context, _overrides(candidate, selection))
    except SpecErrors as error:
        problems += _explain_override(candidate, in_file_order((*error.problems, *error.warnings)))
    except StackdError as error:
        hint = "-f paths are relative to the current directory" if error.code == "spec.file.missing" else error.hint
        problems.append(Problem(error.code, error.message, error.position or Position(candidate.display_path), hint))
    return None


def _explain_override(candidate: _Candidate, problems: tuple[Problem, ...]) -> tuple[Problem, ...]:
    """Adjust the load errors of a file that seems to be a Compose override file rather than a complete stack. If the user named
    the file with `-f`, add a hint that `-n NAME` merges the given files into one stack.
    """
    if not candidate.was_named:
        return filter_load_problems(candidate.display_path, problems)
    if not is_override(candidate.display_path, problems):
        return problems
    hint = "use -n NAME to merge the files, in order, into one stack"
    return tuple(replace(problem, hint=hint) if problem.code == "spec.name.bad" else problem for problem in problems)


def _deduplicate(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Remove duplicate problems, which occur when several stacks read the same file."""
    return tuple(dict.fromkeys(problems))


def _duplicate_stack_problems(stacks: Iterable[StackFile]) -> list[Problem]:
    first: dict[str, str] = {}
    problems = []
    for stack in stacks:
        other = first.setdefault(stack.spec.name, stack.path)
        if other != stack.path:
            message = f'stack "{stack.spec.name}" is defined in two files; the other is {other}'
            position = stack.position("name") or Position(stack.path)
            problems.append(Problem("source.stack.duplicate", message, position, "set a different `name:` in one of the files"))
    return problems
