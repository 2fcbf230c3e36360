"""A copy of all that a reader has taken from a directory, from which another manager loads the same stacks.

`RecordingTree` makes it on the manager that has the directory. `CopiedTree` answers from it alone, and never from the local
disk. A file that the copy doesn't mention is unknown, which is not the same as missing.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.gitops.snapshot import Packer, SourceTree
from stackd.gitops.trees.directory import DirectoryFiles, DirectoryTree


class CopiedFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """The `digest` of a file's content, or the error of reading it. A stack file has other limits than one that it names."""

    folder: str
    path: str
    is_stack_file: bool = False
    digest: str = ""
    code: str = ""
    message: str = ""
    hint: str | None = None
    subject: str = ""

    @property
    def key(self) -> tuple[str, str, bool]:
        return self.folder, self.path, self.is_stack_file


class TreeCopy(msgspec.Struct, frozen=True):
    """The answers of a `SourceTree`. `names` has those of `names_in`, by folder."""

    root: str
    paths: list[str]
    unseen: dict[str, str]
    links: dict[str, str]
    names: dict[str, list[str]]
    files: list[CopiedFile]
    missing: list[str] = []
    """The mounted paths that its host doesn't have."""


class NotCopied(Exception):
    """A reader needs something that the copy lacks. It is no StackdError, so that no reader takes it for an optional file."""


def digest_of(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


class RecordingTree(DirectoryTree):
    """A directory that keeps what was read from it, also between readings, because a reader skips unchanged files."""

    def __init__(self, root: Path, *, exclude: tuple[Path, ...] = ()) -> None:
        super().__init__(root, exclude=exclude)
        self.missing: set[str] = set()
        self._paths: list[str] = []
        self._names: dict[str, list[str]] = {}
        self._files: dict[tuple[str, str, bool], CopiedFile] = {}
        self._contents: dict[str, bytes] = {}

    def paths(self) -> list[str]:
        self._names = {}
        self._paths = super().paths()
        return self._paths

    def names_in(self, folder: str) -> list[str]:
        self._names[folder] = super().names_in(folder)
        return self._names[folder]

    def files(self, folder: str) -> DirectoryFiles:
        return _RecordingFiles(self._root, folder, self)

    def record(self, file: CopiedFile, read: Callable[[str], bytes]) -> bytes:
        """Read a file, and keep its content or its error."""
        try:
            content = read(file.path)
        except StackdError as error:
            self._files[file.key] = msgspec.structs.replace(
                file, code=error.code, message=error.message, hint=error.hint, subject=error.subject
            )
            raise
        digest = digest_of(content)
        self._files[file.key] = msgspec.structs.replace(file, digest=digest)
        return self._contents.setdefault(digest, content)

    def keep_only(self, in_use: Iterable[tuple[str, str]]) -> None:
        """Forget the files whose folder and path aren't `in_use`."""
        kept = set(in_use)
        self._files = {key: file for key, file in self._files.items() if (file.folder, file.path) in kept}
        self._contents = {file.digest: self._contents[file.digest] for file in self._files.values() if file.digest}

    def copy(self) -> tuple[TreeCopy, dict[str, bytes]]:
        """Return the copy, and its contents by digest."""
        files = list(self._files.values())
        copy = TreeCopy(str(self._root), self._paths, self.unseen, self.links, self._names, files, sorted(self.missing))
        return copy, dict(self._contents)


class _RecordingFiles(DirectoryFiles):
    def __init__(self, root: Path, base: str, tree: RecordingTree) -> None:
        super().__init__(root, base)
        self._base = base
        self._tree = tree

    def text(self, name: str) -> bytes:
        return self._tree.record(CopiedFile(self._base, name, is_stack_file=True), super().text)

    def read(self, path: str) -> bytes:
        return self._tree.record(CopiedFile(self._base, path), super().read)

    def is_missing(self, path: str) -> bool:
        self._tree.missing.discard(path)
        if super().is_missing(path):
            self._tree.missing.add(path)
        return path in self._tree.missing


class CopiedTree:
    """The `SourceTree` of another manager's directory. Its methods raise NotCopied."""

    def __init__(self, copy: TreeCopy, contents: Mapping[str, bytes]) -> None:
        self.unseen = copy.unseen
        self.links = copy.links
        self._copy = copy
        self._files = {file.key: file for file in copy.files}
        self._contents = contents

    def paths(self) -> list[str]:
        return self._copy.paths

    def names_in(self, folder: str) -> list[str]:
        if not folder:
            return self._copy.names.get("", [])  # 2.0 lists the top only for its environments, and a reader always asks for it
        if folder not in self._copy.names:
            raise NotCopied(f"the list of files in {folder}/")
        return self._copy.names[folder]

    def files(self, folder: str) -> _CopiedFiles:
        return _CopiedFiles(self._copy, folder, self._files, self._contents)

    def edits_since(self, earlier: SourceTree) -> None:
        return None


class _CopiedFiles:
    packer: Packer | None = None

    def __init__(
        self, copy: TreeCopy, folder: str, files: Mapping[tuple[str, str, bool], CopiedFile], contents: Mapping[str, bytes]
    ) -> None:
        self.directory = posixpath.normpath(posixpath.join(copy.root, folder))
        self._missing = copy.missing
        self._folder = folder
        self._files = files
        self._contents = contents

    def text(self, name: str) -> bytes:
        return self._content(name, is_stack_file=True)

    def read(self, path: str) -> bytes:
        return self._content(path, is_stack_file=False)

    def is_missing(self, path: str) -> bool:
        return path in self._missing

    def fingerprint(self, path: str) -> str:
        return repr([self._files.get((self._folder, path, is_stack_file)) for is_stack_file in (True, False)])

    def _content(self, path: str, *, is_stack_file: bool) -> bytes:
        file = self._files.get((self._folder, path, is_stack_file))
        if file is None:
            raise NotCopied(posixpath.join(self._folder, path))
        if file.code:
            raise StackdError(file.code, file.message, hint=file.hint, subject=file.subject)
        return self._contents[file.digest]


class CopiedEnvironment(Mapping[str, str]):
    """The environment of another manager's daemon. A variable that no stack has used there has no value in the copy."""

    def __init__(self, variables: Mapping[str, str | None]) -> None:
        self._variables = variables

    def __getitem__(self, name: str) -> str:
        value = self._variables[name]
        if value is None:
            raise NotCopied(f"${{{name}}}")
        return value

    def __contains__(self, name: object) -> bool:
        return name in self._variables

    def __iter__(self) -> Iterator[str]:
        return iter(self._variables)

    def __len__(self) -> int:
        return len(self._variables)
