"""A folder that holds the files of one build. It may be kept, so that only changed files are written and sent to Docker.

    FOLDER/
      context/      the build's context
      dockerfile/   the Dockerfile, which may lie anywhere in the repository, and its ignore file
      index         what was written, so that any other or changed file is noticed

Nothing is ever written through a link. All methods block.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import Record, decoder, encode
from stackd.util.files import write_atomic

CONTEXT = "context"
DOCKERFILE = "dockerfile/Dockerfile"

_LINK = "120000"
_EXECUTABLE = "100755"
_INDEX = "index"


class ContextFile(Record):
    """A file of a build. `path` is relative to the build's folder, and `mode` and `object_id` are git's.

    A file without an `object_id` is empty.
    """

    path: str
    mode: str
    object_id: str


class _Written(Record):
    file: ContextFile
    size_bytes: int
    modified_ns: int


_decode_index = decoder(list[_Written]).decode


class BuildFolder:
    """The folder at `path`. Call `update`, or else `begin`, then `write` for each missing file, and then `finish`."""

    def __init__(self, path: Path) -> None:
        self.context = path / CONTEXT
        self.dockerfile = path / DOCKERFILE
        self._path = path
        self._written: dict[str, _Written] = {}
        self._directories: set[str] = set()
        """The directories that this object has created, or has found to be no links."""

    def update(self, files: Sequence[ContextFile], read_all: Callable[[Sequence[str]], Iterable[bytes]]) -> None:
        """Make the folder hold exactly `files`. `read_all` yields the contents of git objects. Raises StackdError, OSError."""
        missing = [files[index] for index in self.begin(files)]
        for file, data in zip(missing, read_files(missing, read_all), strict=True):
            self.write(file, data)
        self.finish()

    def begin(self, files: Sequence[ContextFile]) -> list[int]:
        """Remove everything but the unchanged `files`, and return the indexes of those that must be written."""
        self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        wanted = set(files)
        known = {entry.file.path: entry for entry in self._read_index() if entry.file in wanted}
        self._written = {}
        self._directories = set()
        self._remove_unknown(known)
        self._make_directories(CONTEXT)
        return [index for index, file in enumerate(files) if file.path not in self._written]

    def write(self, file: ContextFile, data: bytes, *, is_continued: bool = False) -> None:
        """Write a file, or with `is_continued` a further piece of it."""
        if any(part in ("", ".", "..") for part in file.path.split("/")):
            raise _invalid_path(file.path)
        self._make_directories(file.path.rpartition("/")[0])
        target = self._path / file.path
        if file.mode == _LINK:
            os.symlink(os.fsdecode(data), target)
        else:
            with open(target, "ab" if is_continued else "xb", opener=_open_no_link) as output:
                output.write(data)
            target.chmod(0o755 if file.mode == _EXECUTABLE else 0o644)  # whatever the umask, which would change the image
        self._written[file.path] = _describe(file, target.lstat())

    def finish(self) -> None:
        """Record the files as complete."""
        write_atomic(self._path / _INDEX, encode(list(self._written.values())))

    def _read_index(self) -> list[_Written]:
        try:
            return _decode_index((self._path / _INDEX).read_bytes())  # type: ignore[no-any-return]
        except FileNotFoundError, msgspec.DecodeError:
            return []

    def _remove_unknown(self, known: dict[str, _Written]) -> None:
        directories = [""]
        for directory in directories:
            for found in list(os.scandir(self._path / directory)):
                path = f"{directory}/{found.name}".removeprefix("/")
                status = found.stat(follow_symlinks=False)
                entry = known.get(path)
                if stat.S_ISDIR(status.st_mode):
                    directories.append(path)
                elif entry is not None and entry == _describe(entry.file, status):
                    self._written[path] = entry
                elif path != _INDEX:
                    os.unlink(found.path)
        for directory in reversed(directories[1:]):
            if not os.listdir(self._path / directory):
                os.rmdir(self._path / directory)

    def _make_directories(self, directory: str) -> None:
        path = ""
        for name in directory.split("/"):
            path = f"{path}/{name}".removeprefix("/")
            if path in self._directories:
                continue
            target = self._path / path
            if target.is_symlink():  # as where a file system ignores the case of names
                raise _invalid_path(path)
            target.mkdir(exist_ok=True)
            target.chmod(0o755)
            self._directories.add(path)


def read_files(files: Sequence[ContextFile], read_all: Callable[[Sequence[str]], Iterable[bytes]]) -> Iterator[bytes]:
    """Yield the content of each file. `read_all` yields those of git objects."""
    contents = iter(read_all([file.object_id for file in files if file.object_id]))
    for file in files:
        yield next(contents) if file.object_id else b""
    yield from contents  # none are left, but the reader must reach its end


def _open_no_link(path: str, flags: int) -> int:
    return os.open(path, flags | getattr(os, "O_NOFOLLOW", 0), 0o600)  # Windows lacks the flag


def _describe(file: ContextFile, status: os.stat_result) -> _Written:
    return _Written(file=file, size_bytes=status.st_size, modified_ns=status.st_mtime_ns)


def _invalid_path(path: str) -> StackdError:
    message = f"cannot write the build's files: the path {path.removeprefix(f'{CONTEXT}/')!a} leads out of their folder"
    return StackdError("build.context.path", message, hint="rename or remove that path in the repository")
