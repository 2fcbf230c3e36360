"""Root file systems for test images, built from the host's files because tests cannot reach a registry.

`busybox_archive()` contains a static busybox with its applets. `python_archive()` adds the running Python interpreter with its
standard library and shared libraries. `postgres_archive()` adds the host's PostgreSQL server.
"""

from __future__ import annotations

import functools
import io
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from collections.abc import Callable
from importlib.util import cache_from_source
from pathlib import Path

from tests.support.needs import POSTGRES

NOBODY = 65534

_LEFT_OUT = {"test", "tests", "idlelib", "tkinter", "_tkinter", "turtledemo", "ensurepip", "lib2to3", "pydoc_data"}
_LEFT_OUT |= {"_sqlite3", "unittest", "site-packages", "dist-packages", "__pycache__"}
"""Parts of the standard library that no example needs."""


@functools.cache
def busybox_archive() -> bytes:
    """Return a tar archive with /bin/busybox, links for its applets, /etc/passwd and empty mount points."""
    return _archive(_add_busybox)


@functools.cache
def python_archive() -> bytes:
    """Return the busybox root file system plus `python3` (with http.server) on the PATH; about 60 MB."""
    return _archive(_add_busybox, _add_python)


@functools.cache
def postgres_archive() -> bytes:
    """Return the busybox root file system plus Debian's PostgreSQL at its host paths, and /data owned by the user `nobody`."""
    return _archive(_add_busybox, _add_postgres)


def _archive(*parts: Callable[[tarfile.TarFile], None]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for part in parts:
            part(archive)
    return buffer.getvalue()


def _add_busybox(archive: tarfile.TarFile) -> None:
    for name in ("bin", "dev", "etc", "proc", "root", "run", "sys", "tmp", "usr", "usr/bin", "var"):
        _add_directory(archive, name, 0o1777 if name == "tmp" else 0o755)
    binary = shutil.which("busybox")
    if binary is None:
        raise RuntimeError("busybox is not installed (Debian package: busybox-static)")
    _add_file(archive, "bin/busybox", Path(binary))
    applets = subprocess.run([binary, "--list"], capture_output=True, text=True, check=True, timeout=10).stdout.split()
    for applet in applets:
        if applet != "busybox":
            _add_link(archive, f"bin/{applet}", "busybox")
    _add_text(archive, "etc/passwd", "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n")
    _add_text(archive, "etc/group", "root:x:0:\nnogroup:x:65534:\n")


def _add_python(archive: tarfile.TarFile) -> None:
    """Add the running interpreter at its host path, so that it finds its standard library without configuration."""
    binary = (Path(sys.base_prefix) / "bin" / f"python{sys.version_info.major}.{sys.version_info.minor}").resolve()
    library = Path(sysconfig.get_path("stdlib", vars={"installed_base": sys.base_prefix, "base": sys.base_prefix})).resolve()
    files = [file for file in sorted(library.rglob("*")) if file.is_file() and not _left_out(file.relative_to(library))]
    binaries = [binary, *(file for file in files if file.suffix == ".so")]
    # Without bytecode, each container spends a second on compiling http.server.
    bytecode = [Path(cache_from_source(file)) for file in files if file.suffix == ".py"]
    files += filter(Path.exists, bytecode)
    for file in {*binaries, *files, *shared_libraries(binaries)}:
        _add_file(archive, str(file).lstrip("/"), file)
    for link in ("usr/bin/python3", "usr/bin/python"):
        _add_link(archive, link, str(binary))


def _add_postgres(archive: tarfile.TarFile) -> None:
    assert POSTGRES is not None
    release = POSTGRES.parent
    files = [*POSTGRES.iterdir(), *(release / "lib").glob("*.so"), *Path("/usr/share/postgresql", release.name).rglob("*")]
    files = [file for file in files if file.is_file() and "llvm" not in file.name]
    found = {*files, *shared_libraries([file for file in files if file.is_relative_to(release)])}
    folders = {str(folder).lstrip("/") for file in found for folder in file.parents} - {"", *archive.getnames()}
    for folder in sorted(folders):
        _add_directory(archive, folder, 0o755)  # Docker would create them with access for root only
    _add_directory(archive, "data", 0o755, NOBODY)
    for file in found:
        _add_file(archive, str(file).lstrip("/"), file)


def _left_out(path: Path) -> bool:
    return path.suffix == ".a" or any(part.split(".")[0] in _LEFT_OUT for part in path.parts)


def shared_libraries(binaries: list[Path]) -> set[Path]:
    """Return the shared libraries that the given binaries load."""
    done = subprocess.run(["ldd", *map(str, binaries)], capture_output=True, text=True, check=False, timeout=60)
    return {Path(found) for found in re.findall(r"(?:=> |\t)(/\S+) \(0x", done.stdout)}


def _add_directory(archive: tarfile.TarFile, name: str, mode: int, owner: int = 0) -> None:
    entry = tarfile.TarInfo(name)
    entry.uid = entry.gid = owner
    entry.type, entry.mode = tarfile.DIRTYPE, mode
    archive.addfile(entry)


def _add_link(archive: tarfile.TarFile, name: str, target: str) -> None:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname = tarfile.SYMTYPE, target
    archive.addfile(entry)


def _add_file(archive: tarfile.TarFile, name: str, path: Path) -> None:
    data = path.read_bytes()
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), path.stat().st_mode & 0o755 | 0o444
    entry.mtime = int(path.stat().st_mtime)  # bytecode is valid only for a source with the same time
    archive.addfile(entry, io.BytesIO(data))


def _add_text(archive: tarfile.TarFile, name: str, text: str) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(text), 0o644
    archive.addfile(entry, io.BytesIO(text.encode()))
