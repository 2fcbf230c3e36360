"""Finds the stack files that `-f` selects for the chosen environment, by the same rules as a deployment from git."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from stackd.base.errors import Problem, StackdError
from stackd.cli.enclosing_source import enclosing_source
from stackd.cli.piped_file import STDIN, PipedFiles
from stackd.cli.stack_loading import Candidate, StackFile, load_candidate, named_environment, read_variable_files
from stackd.cli.stack_selection import SelectionError, StackSelection
from stackd.gitops.layout import discovery
from stackd.gitops.layout.candidates import derived_name, exclusion_reason, find_candidates, is_variant, with_settings
from stackd.gitops.layout.discovery import (
    is_conventional,
)
from stackd.gitops.layout.end_to_end import FOR_END_TO_END_TESTS, is_end_to_end_test
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT, environment_problems
from stackd.gitops.layout.file_lists import declared_stacks, stacks_at
from stackd.gitops.layout.load_options import excluded_stack
from stackd.gitops.layout.not_stacks import LoadOutcome, files_to_skip
from stackd.gitops.settings.file import NO_SETTINGS, SETTINGS_FILE, load_settings
from stackd.gitops.settings.misnamed import misnamed_settings
from stackd.gitops.settings.partial import load_valid_settings
from stackd.gitops.trees.directory import DirectoryFiles, DirectoryTree


class FoundStacks(NamedTuple):
    candidates: list[Candidate]
    problems: list[Problem]
    skipped: dict[str, str]
    excluded: dict[str, str]


def find_stacks(
    selection: StackSelection, environment: Mapping[str, str], *, is_strict: bool = False, merges: bool = False
) -> FoundStacks:
    """Find the selected stack files. Return them with the problems and skipped files of the discovery.

    A file that `.stackd.yaml` lists under `files` stands for its whole stack, unless the caller `merges` several paths itself.
    """
    if not selection.paths:
        raise SelectionError("no stack files specified")
    read_variable_files(selection.env_files)  # a missing one is an error of the command, not of each stack
    candidates: list[Candidate] = []
    problems = [*_misnamed_settings(selection.paths), *_settings_mistakes(selection.paths, is_strict=is_strict)]
    skipped: dict[str, str] = {}
    declared: set[tuple[Path, str]] = set()
    undecided: list[Candidate] = []
    for path in map(Path, selection.paths):
        is_as_given = merges and len(selection.paths) > 1 and not path.is_dir()
        own, sharing = ([], []) if is_as_given else _declared_at(path, selection)
        for one in (*own, *sharing) if is_strict else own:
            if (one.root, one.name) not in declared:
                declared.add((one.root, one.name))
                candidates.append(one)
        undecided += sharing
        if not path.is_dir():
            candidates += [] if own or sharing else [_explicit_file(path, selection)]
            continue
        parts = {os.path.relpath(one.root / part, path) for one in (*own, *sharing) for part in one.in_source.paths}
        found = _in_directory(path, selection, environment, parts)
        candidates += found.candidates
        problems += found.problems
        skipped |= found.skipped
    if undecided and not any((one.root, one.name) in declared for one in undecided):
        message = f"cannot tell which stack is meant: {', '.join(one.name for one in undecided)} share a selected file"
        hint = "pass -f a file that only one of them lists"
        problems.append(Problem("source.stack.ambiguous", message, hint=hint, severity="warning" if candidates else "error"))
    if not candidates and not problems and not any(why.startswith(OTHER_ENVIRONMENT) for why in skipped.values()):
        message = f"no stack file in {', '.join(selection.paths)}"
        raise StackdError("cli.files.none", message, hint="name the file stack.yaml, or pass its path with -f")
    return _in_environment(FoundStacks(candidates, problems, skipped, {}), selection, environment)


def _declared_at(path: Path, selection: StackSelection) -> tuple[list[Candidate], list[Candidate]]:
    """Return the stacks with `files` that a path below their `.stackd.yaml` stands for, and those that only share it."""
    root, settings = enclosing_source(path if path.is_dir() else path.parent)
    settings = settings.for_environment(named_environment(selection))

    def candidate(file: discovery.StackFile) -> Candidate:
        files, first = DirectoryFiles(root, file.folder, confined=False), root / file.path
        shown = display_path(first if path.is_absolute() else os.path.relpath(first))
        return Candidate(files, first.name, shown, file.name, was_named=True, settings=settings, root=root, in_source=file)

    own, sharing = stacks_at(declared_stacks(settings, partial(_is_file_in, root)), os.path.relpath(path, root))
    return list(map(candidate, own)), list(map(candidate, sharing))


def _misnamed_settings(paths: Iterable[str]) -> Iterator[Problem]:
    """Yield an error for each `.stackd.yml` or such cluster file at a place where a `.stackd.yaml` would apply to `paths`."""
    folders: dict[Path, None] = {}
    for path in map(Path, paths):
        start = Path(os.path.abspath(path if path.is_dir() else path.parent))
        for folder in (start, *start.parents):
            folders[folder] = None
            if _is_file_in(folder, SETTINGS_FILE) or os.path.exists(folder / ".git"):
                break
    for folder in folders:
        for problem in misnamed_settings(partial(_is_file_in, folder), DirectoryFiles(folder)):
            yield relative_to_root(Path(os.path.relpath(folder)), problem)


def _settings_mistakes(paths: Iterable[str], *, is_strict: bool) -> Iterator[Problem]:
    """Yield the mistakes in each `.stackd.yaml` that applies to `paths`. With `is_strict`, those of a directory that is itself
    selected are errors.
    """
    selected = {Path(os.path.abspath(path)): Path(path) for path in paths}
    for root in dict.fromkeys(enclosing_source(path if path.is_dir() else path.resolve().parent)[0] for path in selected):
        load = load_settings if is_strict and root in selected else load_valid_settings
        shown = selected.get(root) or Path(os.path.relpath(root))
        yield from (relative_to_root(shown, one) for one in load(DirectoryFiles(root))[1])


def listed_environments(paths: Iterable[str]) -> list[str]:
    """Return the environments that `.stackd.yaml` lists for these stack files and directories."""
    folders = (path if path.is_dir() else path.parent for path in map(Path, paths))
    return list(dict.fromkeys(name for folder in folders for name in enclosing_source(folder)[1].environments))


def _in_environment(found: FoundStacks, selection: StackSelection, environment: Mapping[str, str]) -> FoundStacks:
    """Check that the selected environment, and those that override files are named after, are known. Drop the stacks that exist
    only in other environments.
    """
    by_root: dict[Path, list[tuple[Candidate, StackFile | None]]] = {}
    for one in found.candidates:
        if one.settings.known_environments:
            by_root.setdefault(one.root, []).append((one, (one.result or load_candidate(one, selection, environment))[0]))
    checked, dropped = [], set()
    for root, group in by_root.items():
        settings, files = group[0][0].settings, dict.fromkeys(one.in_source.path for one, _ in group)
        read = {
            posixpath.normpath(posixpath.join(one.in_source.folder, path))
            for one, stack in group
            for path in (stack.loaded.side_files if stack else ())
        }
        read.update(path for rules in settings.stacks.values() for path in rules.files or ())
        problems = environment_problems(settings, files, DirectoryTree(root).names_in, read)
        checked.append([relative_to_root(Path(os.path.relpath(root)), one) for one in problems])
        for one, stack in group:
            name, reason = excluded_stack(settings, one.in_source, stack.spec.name if stack else None, _text(one))
            if reason:
                found.excluded[name], found.skipped[one.display_path] = one.display_path, reason
                dropped.add((one.display_path, one.name))
    if not selection.environment and (listed := next((one.settings.environments for one in found.candidates), None)):
        message = "no environment is selected, so no environment's override files are applied"
        hint = f"add --environment with one of {', '.join(listed)}"
        found.problems.append(Problem("environment.none", message, hint=hint, severity="warning"))
    is_known = any(all(one.position for one in problems) for problems in checked)  # one directory with an overlay is enough
    found.problems.extend(one for problems in checked for one in problems if one.position or not is_known)
    kept = [one for one in found.candidates if (one.display_path, one.name) not in dropped]
    for one in kept if dropped else ():
        found.skipped.pop(one.display_path, None)
    return found._replace(candidates=kept)


def _in_directory(root: Path, selection: StackSelection, environment: Mapping[str, str], parts: Iterable[str]) -> FoundStacks:
    """Find the stack files in a directory, by the same rules as in a git repository that the cluster deploys from."""
    tree, (settings, errors) = DirectoryTree(root, confined=False), load_valid_settings(DirectoryFiles(root))
    if is_inside := settings is NO_SETTINGS and not errors:
        settings = replace(settings, environments=enclosing_source(root)[1].environments)
    settings = settings.for_environment(named_environment(selection))
    found = find_candidates(tree.paths(), tree.links, root.resolve().name, settings, parts=parts)
    candidates, outcomes = {}, {}
    ignored: dict[str, tuple[Problem, ...]] = {}
    unnamed = replace(selection, name=None, project_name=None)  # with a name, an override file may load as a stack
    for file in found.files:
        files, path = RecordingFiles(root, file.folder), display_path(root / file.path)
        candidate = Candidate(
            files, posixpath.basename(file.path), path, display_path(file.name), settings=settings, root=root, in_source=file
        )
        candidate = _in_enclosing_source(candidate, selection) if is_inside else candidate
        stack, problems = load_candidate(candidate, unnamed, environment)
        candidates[file] = replace(candidate, result=(stack, problems) if unnamed == selection else None)
        reads = {posixpath.normpath(posixpath.join(file.folder, path)) for path in files.paths}
        outcomes[file] = LoadOutcome.of(stack is not None, problems, reads)
        if not outcomes[file].is_stack:
            ignored[file.path] = problems
    skipped = {**found.skipped, **files_to_skip(outcomes, lambda file: _text(candidates[file]))}
    for file, candidate in candidates.items():
        is_test = is_end_to_end_test(file.path, settings) and is_end_to_end_test(candidate.in_source.path, candidate.settings)
        if is_test and file.path not in ignored:
            skipped.setdefault(file.path, FOR_END_TO_END_TESTS)
    if is_inside:
        stacks = {file.path: one for file, one in candidates.items() if file.path not in skipped and file.path not in ignored}
        skipped |= _excluded_from_above(stacks)
    return FoundStacks(
        [candidate for file, candidate in candidates.items() if file.path not in skipped and file.path not in ignored],
        [*(relative_to_root(root, one) for one in found.problems), *(one for each in ignored.values() for one in each)],
        {display_path(root / path): reason for path, reason in sorted(skipped.items())},
        {},
    )


def _excluded_from_above(stacks: Mapping[str, Candidate]) -> dict[str, str]:
    """Return the reason to skip each file that the `.stackd.yaml` above its directory excludes, by path.

    If that leaves no stack, the user has selected an excluded directory on purpose, and nothing is skipped.
    """
    reasons = {path: exclusion_reason(one.in_source.path, one.settings) for path, one in stacks.items()}
    if all(reasons.values()):
        return {}
    return {path: reason for path, reason in reasons.items() if reason}


class RecordingFiles(DirectoryFiles):
    """Reads the files that a stack file references, and records their `paths`."""

    def __init__(self, root: Path, base: str) -> None:
        super().__init__(root, base, confined=False)
        self.paths: set[str] = set()

    def read(self, path: str) -> bytes:
        self.paths.add(path)
        return super().read(path)


def _is_file_in(root: Path, path: str) -> bool:
    return os.path.isfile(root / path)


def _text(candidate: Candidate) -> bytes:
    try:
        return candidate.files.text(candidate.file)
    except StackdError:
        return b""


def _in_enclosing_source(candidate: Candidate, selection: StackSelection) -> Candidate:
    """Apply the settings of the nearest `.stackd.yaml` in a stack file's directory or its parents within the checkout, so that
    the file is loaded as it would be from git.
    """
    folder = Path(candidate.files.directory)
    root, settings = enclosing_source(folder)
    if settings is NO_SETTINGS and not candidate.was_named:
        return candidate
    settings = settings.for_environment(named_environment(selection))
    path = (folder / candidate.file).relative_to(root).as_posix()
    file = with_settings(discovery.StackFile(path, candidate.name), settings, partial(_is_file_in, root))
    return replace(candidate, settings=settings, root=root, in_source=file)


def relative_to_root(root: Path, problem: Problem) -> Problem:
    if problem.position is None:
        return problem
    return replace(problem, position=replace(problem.position, file=display_path(root / problem.position.file)))


def display_path(path: str | Path) -> str:
    """Return a path as printable text. Bytes that aren't valid UTF-8 are replaced."""
    return os.fsencode(path).decode(errors="replace")


def _explicit_file(path: Path, selection: StackSelection) -> Candidate:
    """Prepare a file that the user named with `-f` for loading as a stack file, whatever it is called.

    A file with a standard name, such as stack.yaml, takes its default stack name from the project directory.
    """
    folder = path.resolve().parent
    project = folder if selection.project_directory is None else Path(selection.project_directory).resolve()
    if str(path) == STDIN:
        name = display_path(derived_name("stack.yaml", project.name))
        piped = PipedFiles(selection.read_stdin())
        return _in_enclosing_source(Candidate(piped, STDIN, "<stdin>", name, was_named=True), selection)
    is_derived = is_conventional(path.name) or ("." in path.stem and is_variant(path.name) and ".override." not in path.name)
    name = derived_name(path.name, project.name) if is_derived else path.stem
    files = DirectoryFiles(folder, confined=False)
    return _in_enclosing_source(Candidate(files, path.name, display_path(path), display_path(name), was_named=True), selection)
