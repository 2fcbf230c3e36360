"""Reading a source as a whole: every stack file it has, at one moment, with everything these name.

A snapshot is all or nothing: one problem in one file makes the whole snapshot unusable, and then nothing is deployed and
nothing is removed. Reading is incremental: a stack file is parsed again only if it, or a file it reads, has changed.
Nothing here knows whether the files lie in a directory or in a git tree.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.engine.state.values import PassedCommit
from stackd.gitops.discovery import StackFile, find_stack_files, unread_overrides, without_overrides
from stackd.gitops.settings import NO_SETTINGS, SETTINGS_FILE, Settings, settings_in, unknown_names
from stackd.spec.files import Files, Packed
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.surroundings import Surroundings


@dataclass(frozen=True, slots=True)
class SourceSnapshot:
    """A source at one moment. `label` is what a person knows it by: the commit id, or a digest of all that was read.

    With `problems`, `stacks` holds only what could be loaded, and must not be deployed. `unseen` are places that couldn't be
    looked into, by path, and why: what was there before isn't known to be deleted. `warnings` stop nothing. `settings` say
    how it is to be deployed. `overtaken` finds the commits that came between an earlier one and this, the latest last; None
    where there are no commits."""

    label: str
    stacks: tuple[LoadedStack, ...] = ()
    problems: tuple[Problem, ...] = ()
    warnings: tuple[Problem, ...] = ()
    unseen: Mapping[str, str] = field(default_factory=dict)
    author: str = ""
    subject: str = ""
    settings: Settings = NO_SETTINGS
    overtaken: Callable[[str], Awaitable[tuple[PassedCommit, ...]]] | None = None

    def stack_names(self) -> frozenset[str]:
        return frozenset(stack.spec.name for stack in self.stacks)


class Packer(Protocol):
    """Makes contents for nodes of what a stack mounts."""

    def pack(self, path: str) -> Packed:
        """What lies at `path`, which starts from the stack file's folder. Raises StackdError."""
        ...

    def gives(self, path: str, packed: Packed) -> bool:
        """Whether `pack` would give the same again."""
        ...


class TreeFiles(Files, Protocol):
    """The files of a tree as one of its folders sees them."""

    @property
    def packer(self) -> Packer | None:
        """None where tasks mount the folder itself."""
        ...

    def text(self, name: str) -> bytes:
        """The content of the stack file `name`, cut off just above the size that the loader refuses."""
        ...

    def fingerprint(self, path: str) -> str | None:
        """Equal fingerprints mean equal content, or the same error; None when that can't be told from outside."""
        ...


class Tree(Protocol):
    """A set of files at one moment."""

    @property
    def unseen(self) -> Mapping[str, str]:
        """Places that `paths` couldn't look into (see `SourceSnapshot`)."""
        ...

    def paths(self) -> Iterable[str]:
        """The files that may be stack files, relative to the root; raises StackdError `source.unreadable`."""
        ...

    def files(self, folder: str) -> TreeFiles: ...


@dataclass(frozen=True, slots=True)
class Reading:
    """What was found in a tree. `digest` names the content of all files that were read, under the reader's key. `asked` has the
    variables that each stack file took from the reader's environment."""

    stacks: tuple[LoadedStack, ...]
    problems: tuple[Problem, ...]
    warnings: tuple[Problem, ...]
    unseen: Mapping[str, str]
    digest: str
    asked: Mapping[str, frozenset[str]] = field(default_factory=dict)
    settings: Settings = NO_SETTINGS


class StackReader:
    """Reads trees again and again and remembers what it parsed. Not to be used from two threads at once.

    `environment` is what `${VAR}` is taken from. `key` goes into the digest: it is shown to people and covers secrets,
    which a bare hash would let anyone guess."""

    def __init__(self, environment: Mapping[str, str], *, key: bytes = b"") -> None:
        self._environment = environment
        self._key = key
        self._known: dict[StackFile, _Parsed] = {}
        self._settings = _ReadSettings()

    def read(self, tree: Tree, root_name: str) -> Reading:
        """All stacks of `tree`; raises StackdError if the tree as a whole can't be read."""
        found, problems = find_stack_files(tree.paths(), root_name)
        # Rebuilt at each reading, so that what is gone is forgotten.
        self._known = {file: self._parsed(file, tree.files(file.folder)) for file in found}
        parsed = self._known.values()
        stacks = tuple(each.stack for each in parsed if each.stack is not None)
        self._settings = self._settings_of(tree.files(""))
        problems = (
            *self._settings.problems,
            *problems,
            *(problem for each in parsed for problem in each.problems),
            *_namesakes(stacks),
        )
        if not any(problem.severity == "error" for problem in problems):
            problems = (*problems, *unknown_names(self._settings.said, {stack.spec.name: stack.file for stack in stacks}))
        # Stacks that share a file find the same in it.
        problems = unread_overrides(dict.fromkeys(problems), self._paths_read)
        return Reading(
            stacks=stacks,
            problems=tuple(problem for problem in problems if problem.severity == "error"),
            warnings=tuple(problem for problem in problems if problem.severity != "error"),
            unseen=tree.unseen,
            digest=self._digest(),
            asked={file.path: parsed.asked for file, parsed in self._known.items() if parsed.asked},
            settings=self._settings.said,
        )

    def files_read(self) -> tuple[tuple[str, str], ...]:
        """Folder and path of every file that the last reading looked at, also of those that weren't there."""
        return (("", SETTINGS_FILE), *((file.folder, path) for file, parsed in self._known.items() for path in parsed.seen))

    def _paths_read(self) -> set[str]:
        """Where in the tree the files are that stack files have read, without those files themselves."""
        read = {posixpath.normpath(posixpath.join(folder, path)) for folder, path in self.files_read()}
        return read - {file.path for file in self._known}

    def _settings_of(self, files: TreeFiles) -> _ReadSettings:
        known = self._settings
        if known.fingerprint and known.fingerprint == files.fingerprint(SETTINGS_FILE):
            return known
        recorder = _Recorder(files, self._key)
        said, problems = settings_in(recorder)
        seen = recorder.seen[SETTINGS_FILE]
        is_there = problems or said is not NO_SETTINGS  # else the label is that of a source without any
        return _ReadSettings(said, problems, seen.fingerprint, seen.digest if is_there else "")

    def _parsed(self, file: StackFile, files: TreeFiles) -> _Parsed:
        known = self._known.get(file)
        if known is not None and known.still_true(files):
            return known
        recorder, environment = _Recorder(files, self._key), _Asked(self._environment)
        try:
            text = recorder.text(posixpath.basename(file.path))
            pack = recorder.pack if files.packer is not None else None
            stack = load_stack(text, Surroundings(file.path, file.name, recorder, environment, pack=pack))
        except SpecErrors as exc:
            problems = without_overrides(file.path, exc.problems)
            return _Parsed(None, problems, recorder.seen, packed=recorder.packed)
        except StackdError as exc:
            problem = Problem(exc.code, exc.message, exc.position or Position(file.path), exc.hint)
            return _Parsed(None, (problem,), recorder.seen, packed=recorder.packed)
        unset = tuple(one for one in stack.warnings if one.code == "spec.variable.unset")  # `stackd validate` has the others
        return _Parsed(stack, unset, recorder.seen, frozenset(environment.names), recorder.packed)

    def _digest(self) -> str:
        total = hashlib.blake2b(self._settings.digest.encode(), digest_size=16, key=self._key)
        for file, parsed in sorted(self._known.items(), key=lambda item: item[0].path):
            for path, seen in sorted(parsed.seen.items()):
                total.update(f"{file.path}\0{path}\0{seen.digest}\0".encode(errors="surrogateescape"))
        return total.hexdigest()


@dataclass(frozen=True, slots=True)
class _Seen:
    """One file as it was when it was read."""

    fingerprint: str | None
    digest: str


@dataclass(frozen=True, slots=True)
class _ReadSettings:
    """The settings of the source, and the file that they came from ("": there is none)."""

    said: Settings = NO_SETTINGS
    problems: tuple[Problem, ...] = ()
    fingerprint: str | None = None
    digest: str = ""


@dataclass(frozen=True, slots=True)
class _Parsed:
    """What became of one stack file, and everything that was read for it. `packed` is what it mounts, None for an error."""

    stack: LoadedStack | None
    problems: tuple[Problem, ...]
    seen: Mapping[str, _Seen] = field(default_factory=dict)
    asked: frozenset[str] = frozenset()
    packed: Mapping[str, Packed | None] = field(default_factory=dict)

    def still_true(self, files: TreeFiles) -> bool:
        return all(
            seen.fingerprint and seen.fingerprint == files.fingerprint(path) for path, seen in self.seen.items()
        ) and all(packed and files.packer and files.packer.gives(path, packed) for path, packed in self.packed.items())


class _Asked(Mapping[str, str]):
    """An environment that notes the `names` of the variables that were taken from it."""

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


class _Recorder:
    """Hands out files and notes which, so that it is known later what a parsed stack depends on."""

    def __init__(self, files: TreeFiles, key: bytes) -> None:
        self._files = files
        self._key = key
        self.seen: dict[str, _Seen] = {}
        self.packed: dict[str, Packed | None] = {}

    @property
    def directory(self) -> str | None:
        return self._files.directory

    def text(self, name: str) -> bytes:
        # Before the reading: a change in between then shows as a difference.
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
        self.seen[path] = _Seen(fingerprint, hashlib.blake2b(data, digest_size=16, key=self._key).hexdigest())


def _namesakes(stacks: Iterable[LoadedStack]) -> tuple[Problem, ...]:
    """A name is a stack's identity: two files of one source can't share it."""
    first: dict[str, str] = {}
    problems: list[Problem] = []
    for stack in stacks:
        other = first.setdefault(stack.spec.name, stack.file)
        if other != stack.file:
            problems.append(
                Problem(
                    "source.stack.duplicate",
                    f'{other} and {stack.file} are both the stack "{stack.spec.name}"',
                    position=stack.sources.position("name") or Position(stack.file),
                    hint="give one of them another name with a top-level `name:`",
                )
            )
    return tuple(problems)
