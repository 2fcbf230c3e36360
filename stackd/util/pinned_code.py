"""A private copy of the code that a process has not imported yet, so that an upgrade can't change what it loads.

The daemon imports a feature when it is first used, and a package manager may have replaced or removed the files by then. The
copy is one file without a name, which disappears with the process. Modules keep their installed paths. See design/packaging.
"""

from __future__ import annotations

import logging
import marshal
import os
import struct
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source, find_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import IO, NamedTuple

from stackd.util.syscalls import memfd_create

log = logging.getLogger(__name__)

DIRECTORY = "/var/tmp"
"""The directory of the copy. Unlike /tmp, this is on a disk."""

_LENGTH = struct.Struct("=I")
_BYTECODE_HEADER = struct.Struct("<4sIII")
"""The start of a .pyc file: Python's version, flags, and the time and size of the source (PEP 552)."""


class _SavedFile(NamedTuple):
    """A file's content. For a module, that is its bytecode if it had any, and the other fields describe its source."""

    path: str
    data: bytes
    source: str = ""
    source_time: float = 0.0
    source_size: int = 0


class _Copy:
    """The saved files, and the import hook that loads modules from them."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._modules: dict[str, int] = {}
        self._extensions: dict[str, tuple[str, IO[bytes]]] = {}
        self.data_files: dict[str, int] = {}

    def save(self, packages: Iterable[str]) -> None:
        """Save the packages that are installed. Of the files that aren't code, only stackd's own are saved."""
        for package in packages:
            for name, path in _files_of(package):
                if name in sys.modules:
                    continue
                if path.endswith(".py"):
                    self._modules[name] = self._append(_read_module(path))
                elif name:
                    self._extensions[name] = (path, Path(path).open("rb", buffering=0))  # noqa: SIM115 - keeps the file alive
                elif package == "stackd":
                    self.data_files[path] = self._append(_SavedFile(path, _read(path)))
        self._file.flush()

    def _append(self, saved: _SavedFile) -> int:
        offset = self._file.tell()
        record = marshal.dumps(tuple(saved))
        self._file.write(_LENGTH.pack(len(record)) + record)
        return offset

    def read(self, offset: int) -> _SavedFile:
        descriptor = self._file.fileno()
        (length,) = _LENGTH.unpack(os.pread(descriptor, _LENGTH.size, offset))
        return _SavedFile(*marshal.loads(os.pread(descriptor, length, offset + _LENGTH.size)))

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in self._extensions:
            installed, kept = self._extensions[name]
            origin = installed if _is_same_file(installed, kept) else f"/proc/self/fd/{kept.fileno()}"
            return spec_from_file_location(name, origin, loader=ExtensionFileLoader(name, origin))
        if name not in self._modules:
            return None
        offset = self._modules[name]
        source = self.read(offset).source
        return spec_from_file_location(name, source, loader=_Loader(name, source, self, offset))


class _Loader(SourceFileLoader):
    """Loads a module as Python does, but sees its files as they were when they were saved."""

    def __init__(self, name: str, source: str, copy: _Copy, offset: int) -> None:
        super().__init__(name, source)
        self._copy = copy
        self._offset = offset

    def path_stats(self, path: str) -> dict[str, float]:
        saved = self._copy.read(self._offset)
        return {"mtime": saved.source_time, "size": saved.source_size}

    def get_data(self, path: str) -> bytes:
        saved = self._copy.read(self._offset)
        return saved.data if path == saved.path else read_installed(Path(path))


def pin(packages: Sequence[str], directory: str = DIRECTORY) -> None:
    """Make all later imports from these top-level packages load the files as they are now. Raises OSError."""
    try:
        copy = _saved(packages, tempfile.TemporaryFile(dir=directory))  # noqa: SIM115 - open until the process ends
    except OSError as error:
        log.warning("cannot copy the daemon's code to %s, so the copy stays in memory: %s", directory, error)
        copy = _saved(packages, os.fdopen(memfd_create("code"), "w+b"))
    sys.meta_path.insert(sys.meta_path.index(PathFinder), copy)


def read_installed(path: Path) -> bytes:
    """Return the content that a file of stackd had when the code was pinned. Raises OSError."""
    copy = _pinned()
    if copy is not None and str(path) in copy.data_files:
        return copy.read(copy.data_files[str(path)]).data
    return path.read_bytes()


def installed_files(folder: Path) -> list[Path]:
    """Return the files that were below a folder of stackd's data files when the code was pinned."""
    if (copy := _pinned()) is not None:
        return [path for path in map(Path, copy.data_files) if path.is_relative_to(folder)]
    return [path for path in folder.rglob("*") if path.is_file()]


def _pinned() -> _Copy | None:
    return next((finder for finder in sys.meta_path if isinstance(finder, _Copy)), None)


def _saved(packages: Sequence[str], file: IO[bytes]) -> _Copy:
    copy = _Copy(file)
    try:
        copy.save(packages)
    except OSError:
        file.close()
        raise
    return copy


def _files_of(package: str) -> Iterator[tuple[str, str]]:
    """Yield the module name and path of each file of a package or single module. The name of a data file is empty."""
    spec = find_spec(package)
    if spec is None or spec.origin in ("built-in", "frozen"):
        return
    if spec.submodule_search_locations is None and spec.origin:
        yield package, spec.origin
    for folder in spec.submodule_search_locations or ():
        yield from _files_in(folder, package)


def _files_in(folder: str, package: str) -> Iterator[tuple[str, str]]:
    for entry in list(os.scandir(folder)):
        stem, dot, suffix = entry.name.partition(".")
        if entry.is_dir():
            if entry.name != "__pycache__":
                yield from _files_in(entry.path, f"{package}.{entry.name}")
        elif entry.name == "__init__.py":
            yield package, entry.path
        elif suffix == "py" or dot + suffix in EXTENSION_SUFFIXES:
            yield f"{package}.{stem}", entry.path
        elif entry.is_file():
            yield "", entry.path


def _read_module(source: str) -> _SavedFile:
    """Read a module's bytecode if it is up to date, or else its source."""
    status = os.stat(source)
    header = _BYTECODE_HEADER.pack(MAGIC_NUMBER, 0, int(status.st_mtime) & 0xFFFFFFFF, status.st_size)
    path = cache_from_source(source)
    try:
        data = _read(path)
    except OSError:
        data = b""
    if not data.startswith(header):
        path = source
        data = _read(source)
    return _SavedFile(path, data, source, status.st_mtime, status.st_size)


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def _is_same_file(path: str, file: IO[bytes]) -> bool:
    try:
        return os.path.samestat(os.stat(path), os.fstat(file.fileno()))
    except OSError:
        return False
