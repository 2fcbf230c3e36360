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
from typing import NamedTuple

import click

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.cli.core.options import StackSelection
from stackd.cli.enclosing_source import enclosing_source
from stackd.gitops import discovery
from stackd.gitops.directory import DirectoryFiles, DirectoryTree
from stackd.gitops.discovery import (
    drop_used_override_warnings,
    filter_load_problems,
    is_conventional,
    is_override,
)
from stackd.gitops.environments import OTHER_ENVIRONMENT, environment_problems
from stackd.gitops.layout import derived_name, find_candidates, is_variant, with_settings
from stackd.gitops.load_options import env_file_format, excluded_stack, override_texts
from stackd.gitops.not_stacks import LoadOutcome, files_to_skip
from stackd.gitops.settings import NO_SETTINGS, SourceSettings, load_settings, warn_unknown_names
from stackd.gitops.shared_objects import share_networks
from stackd.gitops.snapshot import Packer
from stackd.spec.load import LoadedDocument, LoadedStack, load_document, load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.problems import in_file_order
from stackd.spec.report import format_summarized
from stackd.spec.stack import StackSpec


class _Inputs(NamedTuple):
    text: bytes
    context: LoadContext
    overrides: tuple[FileText, ...]


@dataclass(frozen=True, slots=True)
class StackFile:
    """A loaded stack file and its path. `inputs` is what it was loaded from."""

    path: str
    loaded: LoadedStack
    inputs: _Inputs | None = None

    @property
    def folder(self) -> str:
        """Return the directory that the stack's relative paths start from."""
        assert self.inputs is not None
        return self.inputs.context.files.directory or ""

    def load_from_git(self, packer: Packer) -> LoadedStack:
        """Load the stack again, with its relative bind mounts resolved as in a git source. Raises SpecErrors."""
        assert self.inputs is not None
        context = replace(self.inputs.context, pack=packer.pack, kind_of=packer.kind_of)
        return load_stack(self.inputs.text, context, self.inputs.overrides)

    @property
    def spec(self) -> StackSpec:
        return self.loaded.spec

    def position(self, key: str) -> Position | None:
        """Return the file position of `key` (such as `services.web.image`), or of its nearest ancestor."""
        return self.loaded.sources.position(key)


@dataclass(frozen=True, slots=True)
class StackLoadResult:
    """The result of loading stack files: the stacks that loaded, all errors and warnings, and the reason for each
    skipped file. `excluded` has the paths of the stacks that `only` keeps out of the environment, by stack name.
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

    def skipped_lines(self) -> list[str]:
        return [f"skipped {path}: {reason}" for path, reason in self.skipped.items()]


def read_merged_document(selection: StackSelection, environment: Mapping[str, str]) -> LoadedDocument:
    """Merge the stack files given with `-f`, in order, into one Compose document. Warnings are printed to stderr.

    Raises SpecErrors if a file is malformed, and the same errors as `check_stacks`.
    """
    candidates, problems, skipped, _ = _candidates(selection, environment, new_names=False)
    if any(problem.severity == "error" for problem in problems):
        raise SpecErrors(problems)
    _check_environment_has_stacks(bool(candidates), skipped)
    loaded = load_document(*_inputs(_merged(selection, candidates), selection, environment))
    loaded.problems.raise_form_errors()
    unused = _unused_name(selection, loaded.document.name, loaded.sources.position("name"))
    if warnings := (*problems, *loaded.problems.warnings(), *unused):
        click.echo(format_summarized(warnings), err=True)
    return loaded


def read_stacks(selection: StackSelection, environment: Mapping[str, str], *, builds: bool = False) -> tuple[StackFile, ...]:
    """Load the selected stack files. Warnings are printed to stderr. With `builds`, the caller builds their images.

    Raises SpecErrors with every problem found, and the same errors as `check_stacks`.
    """
    findings = check_stacks(selection, environment, builds=builds)
    if findings.errors:
        raise SpecErrors(findings.problems)
    _check_environment_has_stacks(bool(findings.stacks), findings.skipped)
    if warnings := [
        one for one in findings.warnings if not (builds and one.code == "spec.key.ignored" and ".build " in one.message)
    ]:
        click.echo(format_summarized(warnings), err=True)
    for line in findings.skipped_lines():
        click.echo(line, err=True)
    return findings.stacks


def _check_environment_has_stacks(has_stacks: bool, skipped: Mapping[str, str]) -> None:
    for path, reason in () if has_stacks else skipped.items():
        if reason.startswith(OTHER_ENVIRONMENT):
            hint = "select one of its environments with --environment"
            raise StackdError("cli.files.none", f"no stack is selected: {path} {reason}", hint=hint)


def check_stacks(
    selection: StackSelection,
    environment: Mapping[str, str],
    *,
    as_new_source: bool = False,
    checks_settings: bool = False,
    builds: bool = False,
) -> StackLoadResult:
    """Load the selected stack files and collect all problems. If a stack name is given, merge the files in order into one
    stack.

    Directories are searched like a source that already exists, so that a script deploys no more after an upgrade; or, with
    `as_new_source` or if that finds nothing, like a new one. Errors in `.stackd.yaml` are warnings, unless `checks_settings`
    is set.

    Raises click.UsageError if no path is given, and StackdError (`source.unreadable` or `spec.file.missing`) if a path or an
    env file can't be read.
    """
    candidates, problems, skipped, excluded = _candidates(
        selection, environment, new_names=as_new_source, is_strict=checks_settings
    )
    if is_merged := bool(candidates) and (selection.name is not None or selection.project_name is not None):
        candidates = [_merged(selection, candidates)]
    stacks: list[StackFile] = []
    for candidate in candidates:
        stack, found = (
            candidate.result
            if candidate.result and not (builds or is_merged)
            else _load(candidate, selection, environment, builds)
        )
        problems += found
        if stack is not None:
            stacks.append(stack)
            problems += _unused_name(selection, stack.spec.name, stack.position("name"))
    problems += _duplicate_stack_problems(stacks)
    stacks = [
        replace(one, loaded=loaded) for one, loaded in zip(stacks, share_networks([one.loaded for one in stacks]), strict=True)
    ]
    read = {posixpath.join(posixpath.dirname(stack.path), path) for stack in stacks for path in stack.loaded.side_files}
    return StackLoadResult(
        len(candidates), tuple(stacks), _deduplicate(drop_used_override_warnings(problems, lambda: read)), skipped, excluded
    )


def settings_problems(selection: StackSelection, findings: StackLoadResult) -> Iterator[Problem]:
    """Yield a warning for each stack or folder that the `.stackd.yaml` of a selected directory names but that doesn't exist."""
    for root in (path for path in map(Path, selection.paths) if path.is_dir() and not findings.errors):
        files = {stack.spec.name: os.path.relpath(stack.path, root) for stack in findings.stacks}
        settings = load_settings(DirectoryFiles(root))[0].for_environment(named_environment(selection))
        files |= {name: os.path.relpath(path, root) for name, path in findings.excluded.items()}
        yield from (relative_to_root(root, one) for one in warn_unknown_names(settings, files))


def named_environment(selection: StackSelection) -> NamedEnvironment:
    """Return the environment that `--environment` and `--suffix` select. Raises StackdError if either is invalid."""
    selected = NamedEnvironment(selection.environment, selection.suffix)
    selected.check()
    return selected


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A stack file to load, with its directory, file name, display path, default stack name and override files.

    `was_named` is True if the user specified the file itself rather than its directory. `in_source` is the file as the
    `settings` of its source in `root` see it. `result` is set if it has been loaded already, to find out whether it is a stack.
    """

    files: DirectoryFiles
    file: str
    display_path: str
    name: str
    overrides: tuple[_Candidate, ...] = ()
    was_named: bool = False
    settings: SourceSettings = NO_SETTINGS
    root: Path = Path()
    in_source: discovery.StackFile = discovery.StackFile("", "")
    result: tuple[StackFile | None, tuple[Problem, ...]] | None = None


class _Found(NamedTuple):
    candidates: list[_Candidate]
    problems: list[Problem]
    skipped: dict[str, str]
    excluded: dict[str, str]


def _candidates(
    selection: StackSelection, environment: Mapping[str, str], *, new_names: bool, is_strict: bool = False
) -> _Found:
    """Find the selected stack files. Return them with the problems and skipped files of the discovery."""
    if not selection.paths:
        ctx = click.get_current_context()
        raise click.UsageError(f"no stack files specified; use -f, for example: {ctx.command_path} -f stack.yaml", ctx)
    _variable_files(selection.env_files)  # a missing one is an error of the command, not of each stack
    candidates: list[_Candidate] = []
    problems: list[Problem] = []
    skipped: dict[str, str] = {}
    for path in map(Path, selection.paths):
        if not path.is_dir():
            candidates.append(_explicit_file(path, selection))
            continue
        found = _in_directory(path, selection, environment, new_names, is_strict)
        if not found.candidates and found.skipped and not new_names:
            found = _in_directory(path, selection, environment, new_names=True, is_strict=is_strict)
        candidates += found.candidates
        problems += found.problems
        skipped |= found.skipped
    if not candidates and not problems and not any(why.startswith(OTHER_ENVIRONMENT) for why in skipped.values()):
        message = f"no stack file in {', '.join(selection.paths)}"
        raise StackdError("cli.files.none", message, hint="name the file stack.yaml, or pass its path with -f")
    return _in_environment(_Found(candidates, problems, skipped, {}), selection, environment)


def _in_environment(found: _Found, selection: StackSelection, environment: Mapping[str, str]) -> _Found:
    """Check the names of the environment and of the overlays, and drop the stacks that exist only in other environments."""
    by_root: dict[Path, list[tuple[_Candidate, StackFile | None]]] = {}
    for one in found.candidates:
        if one.settings.known_environments:
            by_root.setdefault(one.root, []).append((one, (one.result or _load(one, selection, environment))[0]))
    checked = []
    for root, group in by_root.items():
        settings, files = group[0][0].settings, dict.fromkeys(one.in_source.path for one, _ in group)
        read = {
            posixpath.normpath(posixpath.join(one.in_source.folder, path))
            for one, stack in group
            for path in (stack.loaded.side_files if stack else ())
        }
        problems = environment_problems(settings, files, DirectoryTree(root).names_in, read)
        checked.append([relative_to_root(Path(os.path.relpath(root)), one) for one in problems])
        for one, stack in group:
            name, reason = excluded_stack(settings, one.in_source, stack.spec.name if stack else None, _text(one))
            if reason:
                found.excluded[name], found.skipped[one.display_path] = one.display_path, reason
    is_known = any(all(one.position for one in problems) for problems in checked)  # one directory with an overlay is enough
    found.problems.extend(one for problems in checked for one in problems if one.position or not is_known)
    return found._replace(candidates=[one for one in found.candidates if one.display_path not in found.excluded.values()])


def _inputs(candidate: _Candidate, selection: StackSelection, environment: Mapping[str, str]) -> _Inputs:
    """Read a stack file and its override files. Files that the user merges replace the override file of the source's
    settings.
    """
    text = candidate.files.text(candidate.file)
    syntax = env_file_format(candidate.settings, candidate.in_source, text)
    context = replace(_load_context(candidate, selection, environment), env_file_format=syntax)
    own = _own_overrides(candidate, only_overlay=bool(candidate.overrides))
    return _Inputs(text, context, (*own, *_overrides(candidate, selection)))


def _own_overrides(candidate: _Candidate, *, only_overlay: bool) -> tuple[FileText, ...]:
    file = replace(candidate.in_source, overrides=(), is_renamed=False) if only_overlay else candidate.in_source
    return override_texts(file, candidate.files.text, posixpath.dirname(candidate.display_path))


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
        named_environment=named_environment(selection),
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
    texts = [
        text
        for other in candidate.overrides
        for text in (FileText(other.files.text(other.file), other.display_path), *_own_overrides(other, only_overlay=True))
    ]
    if selection.project_name is not None:
        from stackd.spec.yaml_writer import yaml_text

        texts.append(FileText(yaml_text({"name": selection.project_name}).encode(), "--project-name"))
    return tuple(texts)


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


def _in_directory(
    root: Path, selection: StackSelection, environment: Mapping[str, str], new_names: bool, is_strict: bool
) -> _Found:
    """Find the stack files in a directory, by the same rules as in a git repository that the cluster deploys from."""
    tree, (settings, errors) = DirectoryTree(root, confined=False), load_settings(DirectoryFiles(root))
    if is_inside := settings is NO_SETTINGS and not errors:
        settings = replace(settings, environments=enclosing_source(root)[1].environments)
    settings = settings.for_environment(named_environment(selection))
    found = find_candidates(tree.paths(), tree.links, root.resolve().name, settings, new_names=new_names)
    candidates, outcomes = {}, {}
    for file in found.files:
        files, path = _RecordingFiles(root, file.folder), _display_path(root / file.path)
        candidate = _Candidate(
            files, posixpath.basename(file.path), path, _display_path(file.name), settings=settings, root=root, in_source=file
        )
        candidate = _in_enclosing_source(candidate, selection) if is_inside else candidate
        stack, problems = _load(candidate, selection, environment)
        candidates[file] = replace(candidate, result=(stack, problems))
        reads = {posixpath.normpath(posixpath.join(file.folder, path)) for path in files.paths}
        outcomes[file] = LoadOutcome(any(one.severity == "error" for one in problems), reads)
    skipped = {**found.skipped, **files_to_skip(outcomes, lambda file: _text(candidates[file]), new_names=new_names)}
    severity = "error" if is_strict else "warning"  # `apply` has always worked without valid settings
    return _Found(
        [candidate for file, candidate in candidates.items() if file.path not in skipped],
        [
            relative_to_root(root, problem)
            for problem in (*(replace(one, severity=severity) for one in errors), *found.problems)
        ],
        {_display_path(root / path): reason for path, reason in sorted(skipped.items())},
        {},
    )


class _RecordingFiles(DirectoryFiles):
    """Reads the files that a stack file references, and records their `paths`."""

    def __init__(self, root: Path, base: str) -> None:
        super().__init__(root, base, confined=False)
        self.paths: set[str] = set()

    def read(self, path: str) -> bytes:
        self.paths.add(path)
        return super().read(path)


def _is_file_in(root: Path, path: str) -> bool:
    return os.path.isfile(root / path)


def _text(candidate: _Candidate) -> bytes:
    try:
        return candidate.files.text(candidate.file)
    except StackdError:
        return b""


def _in_enclosing_source(candidate: _Candidate, selection: StackSelection) -> _Candidate:
    """Apply the nearest `.stackd.yaml` at or above a stack file within its checkout, so that the file means the same as
    there.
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
    return replace(problem, position=replace(problem.position, file=_display_path(root / problem.position.file)))


def _display_path(path: str | Path) -> str:
    """Return a path as printable text. Bytes that aren't valid UTF-8 are replaced."""
    return os.fsencode(path).decode(errors="replace")


def _explicit_file(path: Path, selection: StackSelection) -> _Candidate:
    """Prepare a file that the user named with `-f` for loading as a stack file, whatever it is called.

    A file with a standard name, such as stack.yaml, takes its default stack name from the project directory.
    """
    folder = path.resolve().parent
    project = folder if selection.project_directory is None else Path(selection.project_directory).resolve()
    is_derived = is_conventional(path.name) or ("." in path.stem and is_variant(path.name) and ".override." not in path.name)
    name = derived_name(path.name, project.name) if is_derived else path.stem
    files = DirectoryFiles(folder, confined=False)
    return _in_enclosing_source(
        _Candidate(files, path.name, _display_path(path), _display_path(name), was_named=True), selection
    )


def _load(
    candidate: _Candidate, selection: StackSelection, environment: Mapping[str, str], builds: bool = False
) -> tuple[StackFile | None, tuple[Problem, ...]]:
    """Load a stack, and return it with its warnings. On failure, return None with the errors."""
    try:
        inputs = _inputs(candidate, selection, environment)
        loaded = load_stack(inputs.text, replace(inputs.context, builds=builds), inputs.overrides)
    except SpecErrors as error:
        return None, _explain_override(candidate, in_file_order((*error.problems, *error.warnings)))
    except StackdError as error:
        hint = "-f paths are relative to the current directory" if error.code == "spec.file.missing" else error.hint
        return None, (Problem(error.code, error.message, error.position or Position(candidate.display_path), hint),)
    return StackFile(candidate.display_path, loaded, inputs), loaded.warnings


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
