"""Loads and validates the stack files selected with `-f`, by the same rules as when they are deployed from git.

All problems in all files are collected in one pass. Two files that define the same stack are also an error.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.cli.override_files import are_layers
from stackd.cli.stack_loading import Candidate, load_candidate, named_environment, read_inputs
from stackd.cli.stack_loading import StackFile as StackFile
from stackd.cli.stack_search import find_stacks, relative_to_root
from stackd.cli.stack_selection import SelectionError, StackSelection
from stackd.gitops.conflicts.shared_objects import share_networks
from stackd.gitops.layout.candidates import NEEDS_INCLUDE
from stackd.gitops.layout.discovery import (
    drop_used_override_warnings,
)
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT, as_overlay
from stackd.gitops.layout.needs import declared_needs, need_cycles, stacks_elsewhere, unknown_needs
from stackd.gitops.settings.file import load_settings, warn_unknown_names
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.diagnostics.report import format_summarized, select_for_deployment
from stackd.spec.hazards import without_warnings_of
from stackd.spec.load import LoadedDocument, load_document


@dataclass(frozen=True, slots=True)
class StackLoadResult:
    """The result of loading stack files: the stacks that loaded, all errors and warnings, and the reason for each skipped file.
    `excluded` has the paths of the stacks that the `only` setting restricts to other environments, by stack name.
    """

    files: int
    stacks: tuple[StackFile, ...]
    problems: tuple[Problem, ...]
    skipped: Mapping[str, str] = field(default_factory=dict)
    excluded: Mapping[str, str] = field(default_factory=dict)

    @property
    def errors(self) -> tuple[Problem, ...]:
        return tuple(problem for problem in self.problems if problem.severity == "error")

    @property
    def warnings(self) -> tuple[Problem, ...]:
        return tuple(problem for problem in self.problems if problem.severity != "error")

    def notes(self) -> list[str]:
        """Format the warnings and the skipped files, for a command that goes on."""
        hazards = (hazard for stack in self.stacks for hazard in stack.loaded.hazards)  # the cluster reports these
        warnings = select_for_deployment(without_warnings_of(hazards, self.warnings))
        if not warnings:
            return self.skipped_lines()
        return [format_summarized(warnings), *self.skipped_lines()]

    def skipped_lines(self) -> list[str]:
        return [f"skipped {path}: {self._explain(path, reason)}" for path, reason in self.skipped.items()]

    def _explain(self, path: str, reason: str) -> str:
        """Return why a file is skipped. If its name is that of an environment's override file for a loaded stack, such as
        `stack.staging.yaml`, say which option applies it.
        """
        overlay = as_overlay(path) if reason == NEEDS_INCLUDE else None
        if overlay is None or all(os.path.splitext(file.path)[0] != overlay.base for file in self.stacks):
            return reason
        return f"is an environment's override file, which applies only with --environment {overlay.environment}"


def read_merged_document(selection: StackSelection, environment: Mapping[str, str]) -> tuple[LoadedDocument, Sequence[Problem]]:
    """Merge the stack files given with `-f`, in order, into one Compose document. Return it with its warnings.

    Raises SpecErrors if a file is malformed, and the same errors as `check_stacks`.
    """
    candidates, problems, skipped, _ = find_stacks(selection, environment, merges=True)
    if any(problem.severity == "error" for problem in problems):
        raise SpecErrors(problems)
    _check_environment_has_stacks(bool(candidates), skipped)
    loaded = load_document(*read_inputs(_merged(selection, candidates), selection, environment))
    loaded.problems.raise_form_errors()
    unused = _unused_name(selection, loaded.document.name, loaded.sources.position("name"))
    return loaded, (*problems, *loaded.problems.warnings(), *unused)


def load_valid_stacks(selection: StackSelection, environment: Mapping[str, str], *, builds: bool = False) -> StackLoadResult:
    """Load the selected stack files for use. With `builds`, the caller builds their images.

    Raises SpecErrors with every problem found, and the same errors as `check_stacks`.
    """
    findings = check_stacks(selection, environment, builds=builds)
    if findings.errors:
        raise SpecErrors(findings.problems)
    _check_environment_has_stacks(bool(findings.stacks), findings.skipped)
    return findings


def _check_environment_has_stacks(has_stacks: bool, skipped: Mapping[str, str]) -> None:
    for path, reason in () if has_stacks else skipped.items():
        if reason.startswith(OTHER_ENVIRONMENT):
            hint = "use --environment to select an environment that has this stack"
            raise StackdError("cli.files.none", f"no stack is selected: {path} {reason}", hint=hint)


def check_stacks(
    selection: StackSelection,
    environment: Mapping[str, str],
    *,
    checks_settings: bool = False,
    builds: bool = False,
) -> StackLoadResult:
    """Load the selected stack files and collect all problems. If a stack name is given, or a later file can't stand alone,
    merge the files in order into one stack.

    Errors in `.stackd.yaml` are warnings, unless `checks_settings` is set.

    Raises SelectionError if no path is given, and StackdError (`source.unreadable` or `spec.file.missing`) if a path or an
    env file can't be read.
    """
    check = partial(_check_stacks, selection, environment, checks_settings=checks_settings, builds=builds)
    is_named = selection.name is not None or selection.project_name is not None
    findings = check(merges=is_named)
    if findings.errors and not is_named and are_layers(selection, environment):
        return check(merges=True)
    return findings


def _check_stacks(
    selection: StackSelection, environment: Mapping[str, str], *, checks_settings: bool, builds: bool, merges: bool
) -> StackLoadResult:
    candidates, problems, skipped, excluded = find_stacks(selection, environment, is_strict=checks_settings, merges=merges)
    if is_merged := bool(candidates) and merges:
        candidates = [_merged(selection, candidates)]
    stacks: list[StackFile] = []
    for candidate in candidates:
        stack, found = (
            candidate.result
            if candidate.result and not (builds or is_merged)
            else load_candidate(candidate, selection, environment, builds)
        )
        problems += found
        if stack is not None:
            stacks.append(stack)
            problems += _unused_name(selection, stack.spec.name, stack.position("name"))
    problems += _duplicate_stack_problems(stacks)
    if not merges:
        is_complete = all(problem.severity != "error" for problem in problems)
        names = [*(stack.spec.name for stack in stacks), *excluded] if is_complete else []
        problems += _need_problems(selection, candidates, names, skipped)
    stacks = [
        replace(one, loaded=loaded) for one, loaded in zip(stacks, share_networks([one.loaded for one in stacks]), strict=True)
    ]
    read = {posixpath.join(posixpath.dirname(stack.path), path) for stack in stacks for path in stack.loaded.side_files}
    return StackLoadResult(
        len(candidates), tuple(stacks), _deduplicate(drop_used_override_warnings(problems, lambda: read)), skipped, excluded
    )


def settings_problems(selection: StackSelection, findings: StackLoadResult) -> Iterator[Problem]:
    """Yield a warning for each stack or folder that doesn't exist although a selected directory's `.stackd.yaml` has settings
    for it.
    """
    for root in (path for path in map(Path, selection.paths) if path.is_dir() and not findings.errors):
        files = {stack.spec.name: os.path.relpath(stack.path, root) for stack in findings.stacks}
        settings = load_settings(DirectoryFiles(root))[0].for_environment(named_environment(selection))
        files |= {name: os.path.relpath(path, root) for name, path in findings.excluded.items()}
        yield from (relative_to_root(root, one) for one in warn_unknown_names(settings, files))


def _need_problems(
    selection: StackSelection, candidates: Sequence[Candidate], names: Sequence[str], skipped: Mapping[str, str]
) -> Iterator[Problem]:
    """Yield the errors under `needs`. A name is known to be wrong only if the whole directory of the settings is selected."""
    selected = {Path(os.path.abspath(path)) for path in selection.paths}
    for root, settings in {candidate.root: candidate.settings for candidate in candidates}.items():
        problems = list(need_cycles(settings))
        if declared_needs(settings) and Path(os.path.abspath(root)) in selected:
            in_root = {os.path.relpath(path, root): reason for path, reason in skipped.items()}
            elsewhere = stacks_elsewhere(settings, in_root, root.resolve().name, DirectoryFiles(root).read)
            problems += unknown_needs(settings, names, elsewhere)
        yield from (relative_to_root(Path(os.path.relpath(root)), problem) for problem in problems)


def _merged(selection: StackSelection, candidates: Sequence[Candidate]) -> Candidate:
    """Combine the stack files given with `-f` into one stack, in which later files override the first and paths are relative to
    the first.

    Files in a directory are separate stacks, so a directory with more than one stack file raises SelectionError.
    """
    if len(candidates) != len(selection.paths):
        paths = ", ".join(selection.paths)
        message = f"only individual files can be merged into one stack; {paths} has {len(candidates)} stack files"
        raise SelectionError(message)
    return replace(candidates[0], overrides=tuple(candidates[1:]))


def _unused_name(selection: StackSelection, name: str, position: Position | None) -> tuple[Problem, ...]:
    """Return a warning if the default stack name given with `--name` is ignored, because the stack files set a different
    `name`.
    """
    wanted = selection.name
    if wanted is None or selection.project_name is not None or name in ("", wanted + selection.suffix):
        return ()
    message = f'the stack is named "{name}" in the file, so "{wanted}" is ignored'
    hint = f"-n only applies if the files set no name; use -p {wanted} to override it"
    return (Problem("cli.name.unused", message, position, hint, severity="warning"),)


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
