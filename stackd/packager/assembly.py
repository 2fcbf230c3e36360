"""Assembles the package for one architecture, from the cache where possible."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from stackd import __version__
from stackd.packager.cache import cache_folder, cached
from stackd.packager.contents import Source, system_tree
from stackd.packager.downloads import Downloader, failure, read_file
from stackd.packager.formats import debian_package, tar_archive
from stackd.packager.interpreter import interpreter_tree
from stackd.packager.python_lock import archives_for, python_minor
from stackd.packager.target import Architecture
from stackd.packager.tree import Tree, below, pack, unpack
from stackd.util.build_commit import build_commit
from stackd.util.source_files import source_files

_PYTHON_LOCK = "packaging/python.lock"
_LIBRARY_LOCK = "packaging/requirements.txt"
_TOOL_LOCK = "packaging/requirements-build.txt"
_RUNTIME_INPUTS = (_PYTHON_LOCK, _LIBRARY_LOCK, _TOOL_LOCK, "stackd/packager/")
"""The files and folders on which the interpreter and the libraries depend."""


class Assembly:
    """This stackd's package for an architecture. The methods pass each slow step to `announce`, and raise StackdError."""

    def __init__(self, architecture: Architecture, announce: Callable[[str], None]) -> None:
        self._architecture = architecture
        self._announce = announce
        self._paths = dict(sorted(source_files().items()))
        self._source = Source(__version__, build_commit(), {name: read_file(path) for name, path in self._paths.items()})
        self._archives = archives_for(self._source.text(_PYTHON_LOCK), architecture)

    def debian_package(self) -> bytes:
        def create() -> bytes:
            tree = self._system_tree()
            self._announce("compress the package")
            return debian_package(tree, self._source, self._architecture)

        inputs = [self._source.commit.encode(), *self._contents(self._paths)]
        with _explaining_file_errors():
            return cached(f"package-{self._architecture.debian}", inputs, create)

    def tar_archive(self) -> bytes:
        with _explaining_file_errors():
            tree = self._system_tree()
        self._announce("compress the tar archive")
        return tar_archive(tree)

    def _system_tree(self) -> Tree:
        inputs = self._contents(name for name in self._paths if name.startswith(_RUNTIME_INPUTS))
        runtime = cached(f"runtime-{self._architecture.debian}", inputs, lambda: pack(self._download_runtime(), (), level=1))
        return system_tree(self._source, unpack(runtime), self._archives)

    def _download_runtime(self) -> Tree:
        minor = python_minor(self._archives)
        with tempfile.TemporaryDirectory(prefix="stackd-package-") as scratch:
            downloader = Downloader(Path(scratch))
            self._announce("download the tools")
            downloader.install_tools(self._paths[_TOOL_LOCK])
            self._announce(f"download Python 3.{minor}")
            interpreter = interpreter_tree(downloader.fetch_archives(self._archives), minor)
            self._announce("download the libraries")
            libraries = downloader.fetch_libraries(self._paths[_LIBRARY_LOCK], self._architecture, minor)
        return interpreter | below("packages", libraries)

    def _contents(self, names: Iterable[str]) -> Iterator[bytes]:
        for name in names:
            yield name.encode()
            yield self._source.files[name].data


@contextmanager
def _explaining_file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        hint = f"it needs 500 MB in {cache_folder()} and {tempfile.gettempdir()}; XDG_CACHE_HOME and TMPDIR name other folders"
        raise failure(str(error), hint) from error
