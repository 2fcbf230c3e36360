"""Reads a snapshot of a git commit or local directory: all of its stack files and the files that they reference, at one point
in time.

A snapshot is all or nothing: one error in one file makes it unusable, and nothing is deployed or pruned. Reading is
incremental: a stack file is parsed again only if it or a file that it references has changed.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.engine.state.values import SkippedCommit
from stackd.gitops.discovery import StackFile, drop_used_override_warnings, filter_load_problems, find_stack_files
from stackd.gitops.settings import NO_SETTINGS, SETTINGS_FILE, SourceSettings, load_settings, warn_unknown_names
from stackd.spec.files import Files, Packed
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import LoadContext


@dataclass(frozen=True, slots=True)
class SourceSnapshot:
    """The stacks that a GitOps repository or directory defines at one point in time.

    - `label`: the commit ID, or a digest of all files read.
    - `problems`: errors. If there are any, `stacks` is incomplete and must not be deployed. `warnings` do not block a deploy.
    - `unseen`: paths that could not be scanned, with the reason. Stacks that came from there must not be treated as deleted.
    - `settings`: the deploy settings from its `.stackd.yaml`.
    - `skipped_commits`: returns the commits between a given earlier commit and this one, oldest first. None for a directory.
    """

    label: str
    stacks: tuple[LoadedStack, ...] = ()
    problems: tuple[Problem, ...] = ()
    warnings: tuple[Problem, ...] = ()
    unseen: Mapping[str, str] = field(default_factory=dict)
    author: str = ""
    subject: str = ""
    settings: SourceSettings = NO_SETTINGS
    skipped_commits: Callable[[str], Awaitable[tuple[SkippedCommit, ...]]] | None = None

    def stack_names(self) -> frozenset[str]:
        return frozenset(stack.spec.name for stack in self.stacks)


class Packer(Protocol):
    """Packs a stack's bind-mounted files from git into archives that nodes fetch."""

    def pack(self, path: str) -> Packed:
        """Archive the bind-mounted file or directory at `path`, relative to the stack file's directory. Raises StackdError."""
        ...

    def is_current(self, path: str, packed: Packed) -> bool:
        """Return True if the bind mount archive `packed` is still up to date for the files at `path`."""
        ...


class TreeFiles(Files, Protocol):
    """Reads the files of a git commit or local directory tree, relative to one of its directories."""

    @property
    def packer(self) -> Packer | None:
        """Return the object that archives bind-mounted files for nodes, or None if tasks mount the host directory directly."""
        ...

    def text(self, name: str) -> bytes:
        """Return the content of the stack file `name`. An oversized file is cut off just above the size limit, so that the
        parser still rejects it.
        """
        ...

    def fingerprint(self, path: str) -> str | None:
        """Return a value that stays equal while the file's content or read error is unchanged, or None if that is unknown."""
        ...


class SourceTree(Protocol):
    """The file tree of a GitOps source (a git commit or a local directory) at one point in time."""

    @property
    def unseen(self) -> Mapping[str, str]:
        """Return the paths that could not be scanned for stack files, such as submodules and broken symlinks, with the
        reasons.
        """
        ...

    def paths(self) -> Iterable[str]:
        """Return the paths of candidate stack files, relative to the root. Raises StackdError `source.unreadable`."""
        ...

    def files(self, folder: str) -> TreeFiles: ...


@dataclass(frozen=True, slots=True)
class ReadResult:
    """The stacks, errors and warnings from loading all stack files of a git commit or local directory.

    `digest` is a keyed hash of all files read. `variables_used` lists the environment variables that each stack file used.
    """

    stacks: tuple[LoadedStack, ...]
    problems: tuple[Problem, ...]
    warnings: tuple[Problem, ...]
    unseen: Mapping[str, str]
    digest: str
    variables_used: Mapping[str, frozenset[str]] = field(default_factory=dict)
    settings: SourceSettings = NO_SETTINGS


class StackReader:
    """Loads all stack files of a git commit or local directory on each poll, parsing only those that have changed. Not
    thread-safe.

    `environment` supplies the values for `${VAR}`. `key` keys the hash of all files read. That hash is shown to users and the
    files may hold secrets, which an unkeyed hash would allow guessing.
    """

    def __init__(self, environment: Mapping[str, str], *, key: bytes = b"") -> None:
        self._environment = environment
        self._key = key
        self._cache: dict[StackFile, _Parsed] = {}
        self._settings = _ReadSettings()

    def read(self, tree: SourceTree, root_name: str) -> ReadResult:
        """Read all stacks in `tree`. Raises StackdError if the tree itself cannot be read."""
        found, problems = find_stack_files(tree.paths(), root_name)
        # Rebuild the cache on every read, so that deleted files are dropped.
        self._cache = {file: self._parsed(file, tree.files(file.folder)) for file in found}
        parsed = self._cache.values()
        stacks = tuple(each.stack for each in parsed if each.stack is not None)
        self._settings = self._settings_of(tree.files(""))
        problems = (
            *self._settings.problems,
            *problems,
            *(problem for each in parsed for problem in each.problems),
            *_duplicate_names(stacks),
        )
        if not any(problem.severity == "error" for problem in problems):
            problems = (*problems, *warn_unknown_names(self._settings.value, {stack.spec.name: stack.file for stack in stacks}))
        # Stacks that share a file report the same problems, so remove duplicates.
        problems = drop_used_override_warnings(dict.fromkeys(problems), self._paths_read)
        return ReadResult(
            stacks=stacks,
            problems=tuple(problem for problem in problems if problem.severity == "error"),
            warnings=tuple(problem for problem in problems if problem.severity != "error"),
            unseen=tree.unseen,
            digest=self._digest(),
            variables_used={file.path: parsed.variables_used for file, parsed in self._cache.items() if parsed.variables_used},
            settings=self._settings.value,
        )

    def files_read(self) -> tuple[tuple[str, str], ...]:
        """Return every file that the last load of the stacks tried to open, including missing ones, as (stack file's directory,
        path relative to it).
        """
        return (("", SETTINGS_FILE), *((file.folder, path) for file, parsed in self._cache.items() for path in parsed.seen))

    def _paths_read(self) -> set[str]:
        """Return the paths, from the top of the repository or directory, of the files that stack files reference, such as env
        files. The stack files themselves are excluded.
        """
        read = {posixpath.normpath(posixpath.join(folder, path)) for folder, path in self.files_read()}
        return read - {file.path for file in self._cache}

    def _settings_of(self, files: TreeFiles) -> _ReadSettings:
        known = self._settings
        if known.fingerprint and known.fingerprint == files.fingerprint(SETTINGS_FILE):
            return known
        recorder = _RecordingFiles(files, self._key)
        settings, problems = load_settings(recorder)
        seen = recorder.seen[SETTINGS_FILE]
        exists = problems or settings is not NO_SETTINGS  # a missing file must not affect the label
        return _ReadSettings(settings, problems, seen.fingerprint, seen.digest if exists else "")

    def _parsed(self, file: StackFile, files: TreeFiles) -> _Parsed:
        known = self._cache.get(file)
        if known is not None and known.is_current(files):
            return known
        recorder, environment = _RecordingFiles(files, self._key), _RecordingEnvironment(self._environment)
        try:
            text = recorder.text(posixpath.basename(file.path))
            pack = recorder.pack if files.packer is not None else None
            stack = load_stack(text, LoadContext(file.path, file.name, recorder, environment, pack=pack))
        except SpecErrors as exc:
            problems = filter_load_problems(file.path, exc.problems)
            return _Parsed(None, problems, recorder.seen, packed=recorder.packed)
        except StackdError as exc:
            problem = Problem(exc.code, exc.message, exc.position or Position(file.path), exc.hint)
            return _Parsed(None, (problem,), recorder.seen, packed=recorder.packed)
        # `stackd validate` shows the other warnings
        unset = tuple(one for one in stack.warnings if one.code == "spec.variable.unset")
        return _Parsed(stack, unset, recorder.seen, frozenset(environment.names), recorder.packed)

    def _digest(self) -> str:
        total = hashlib.blake2b(self._settings.digest.encode(), digest_size=16, key=self._key)
        for file, parsed in sorted(self._cache.items(), key=lambda item: item[0].path):
            for path, seen in sorted(parsed.seen.items()):
                total.update(f"{file.path}\0{path}\0{seen.digest}\0".encode(errors="surrogateescape"))
        return total.hexdigest()


@dataclass(frozen=True, slots=True)
class _FileState:
    """The state of a file when it was read. `fingerprint` (stat data or a git blob ID) detects changes cheaply, and `digest` is
    a hash of the content.
    """

    fingerprint: str | None
    digest: str


@dataclass(frozen=True, slots=True)
class _ReadSettings:
    """A cached, parsed `.stackd.yaml`. `fingerprint` (stat data or a git blob ID) tells when to parse it again. `digest` is a
    hash of the content, or "" if there is no file.
    """

    value: SourceSettings = NO_SETTINGS
    problems: tuple[Problem, ...] = ()
    fingerprint: str | None = None
    digest: str = ""


@dataclass(frozen=True, slots=True)
class _Parsed:
    """The cached result of loading one stack file, with all files read for it. `packed` holds the archives of its bind mounts
    (None if archiving failed).
    """

    stack: LoadedStack | None
    problems: tuple[Problem, ...]
    seen: Mapping[str, _FileState] = field(default_factory=dict)
    variables_used: frozenset[str] = frozenset()
    packed: Mapping[str, Packed | None] = field(default_factory=dict)

    def is_current(self, files: TreeFiles) -> bool:
        return all(
            seen.fingerprint and seen.fingerprint == files.fingerprint(path) for path, seen in self.seen.items()
        ) and all(packed and files.packer and files.packer.is_current(path, packed) for path, packed in self.packed.items())


class _RecordingEnvironment(Mapping[str, str]):
    """An environment mapping that records the `names` of the variables read from it."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self.names: set[str] = set()

    def __getitem__(self, name: str) -> str:
        value = self._environment[name]
        self.names.add(name)
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._environment

    def __iter__(self) -> Iterator[str]:
        return iter(self._environment)

    def __len__(self) -> int:
        return len(self._environment)


class _RecordingFiles:
    """Wraps file access and records each file read, to track the dependencies of a parsed stack."""

    def __init__(self, files: TreeFiles, key: bytes) -> None:
        self._files = files
        self._key = key
        self.seen: dict[str, _FileState] = {}
        self.packed: dict[str, Packed | None] = {}

    @property
    def directory(self) -> str | None:
        return self._files.directory

    def text(self, name: str) -> bytes:
        # Take the fingerprint before reading, so that a concurrent change is detected at the next poll.
        fingerprint = self._files.fingerprint(name)
        data = self._files.text(name)
        self._note(name, fingerprint, data)
        return data

    def read(self, path: str) -> bytes:
        fingerprint = self._files.fingerprint(path)
        try:
            data = self._files.read(path)
        except StackdError as exc:
            self._note(path, fingerprint, exc.code.encode())
            raise
        self._note(path, fingerprint, data)
        return data

    def pack(self, path: str) -> Packed:
        assert self._files.packer is not None
        self.packed[path] = None
        packed = self.packed[path] = self._files.packer.pack(path)
        return packed

    def _note(self, path: str, fingerprint: str | None, data: bytes) -> None:
        self.seen[path] = _FileState(fingerprint, hashlib.blake2b(data, digest_size=16, key=self._key).hexdigest())


def _duplicate_names(stacks: Iterable[LoadedStack]) -> tuple[Problem, ...]:
    """Return an error for each stack name that is used by more than one file of the GitOps source."""
    first: dict[str, str] = {}
    problems: list[Problem] = []
    for stack in stacks:
        other = first.setdefault(stack.spec.name, stack.file)
        if other != stack.file:
            problems.append(
                Problem(
                    "source.stack.duplicate",
                    f'{other} and {stack.file} both define the stack "{stack.spec.name}"',
                    position=stack.sources.position("name") or Position(stack.file),
                    hint="rename one of the stacks with a top-level `name:` key",
                )
            )
    return tuple(problems)
