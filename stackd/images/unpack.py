"""Unpacks one image layer. Runs as a separate program (`__main__`) with minimal imports.

The program chroots into the target directory before reading any entry, so no path or link can escape it. Entries that try to
escape are rejected. Of device files, only harmless ones such as `null` are created. Whiteout entries become overlayfs
whiteouts. The output is one line:

    done BYTES | damaged TEXT | refused TEXT | no-room TEXT
"""

from __future__ import annotations

import ctypes
import errno
import gzip
import hashlib
import os
import resource
import shutil
import signal
import stat
import sys
import tarfile
import zlib

from stackd.images import userns, zstd
from stackd.images.disk_space import DISK_FULL_ERRNOS, DiskSpaceGuard
from stackd.util.import_guard import forbid_imports

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

LAYER_BYTES = 64 << 30
"""Maximum uncompressed size of a layer: ten times that of the largest layers in common use."""

_CHUNK, _BLOCK = 1 << 20, 1 << 16
_WHITEOUT, _OPAQUE, _AUFS = ".wh.", ".wh..wh..opq", ".wh..wh."
_XATTR = "SCHILY.xattr."
_KEPT_XATTRS = ("security.capability", "user.")
"""Prefixes of the extended attributes to preserve. Others belong to the kernel or the host, and overlayfs attributes could
redirect to any path.
"""
_NOT_KEPT_XATTRS = "user.overlay."

_HARMLESS_DEVICES = {(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0)}
"""Numbers of null, zero, full, random, urandom and tty, which every container may open."""

_MAX_SYMLINKS = 40
"""Maximum depth of symlinks to follow, the same as the kernel's limit."""

_MEMORY_BYTES = 1 << 30
"""Memory limit of the unpacker, because a tar header can declare any size."""

_GZIP = b"\x1f\x8b"
_PR_SET_PDEATHSIG = 1


class UnsafeLayerError(Exception):
    """An image layer can't be unpacked safely, for example because it contains a path that escapes its root."""


class DigestMismatchError(Exception):
    """The layer doesn't match its expected digest."""


class HashingReader:
    """Stream wrapper that counts and hashes the bytes read."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._digest = hashlib.sha256()
        self.bytes = 0

    def read(self, size: int = -1) -> bytes:
        data = self._stream.read(min(size, _CHUNK) if size >= 0 else _CHUNK)
        self._digest.update(data)
        self.bytes += len(data)
        if self.bytes > LAYER_BYTES:
            raise UnsafeLayerError(f"uncompressed size exceeds {LAYER_BYTES >> 30} GiB")
        return data

    def finish(self) -> str:
        """Read to the end and return the SHA-256 digest of the whole stream."""
        while self.read():
            pass
        return self._digest.hexdigest()


def open_decompressed(packed: BinaryIO) -> BinaryIO:
    """Return a stream that decompresses a zstd, gzip or uncompressed layer."""
    start = packed.read(4)
    packed.seek(0)
    if start == zstd.MAGIC:
        return zstd.ZstdReader(packed)  # type: ignore[return-value]  # only read() is used
    return gzip.open(packed) if start.startswith(_GZIP) else packed  # type: ignore[return-value]  # a readable binary file


class LayerExtractor:
    """Extracts a layer into the root directory of this chrooted process. `has_users` preserves file ownership."""

    def __init__(self, layer: tarfile.TarFile, *, has_users: bool) -> None:
        self._layer = layer
        self._has_users = has_users
        self._space_guard = DiskSpaceGuard("/")
        self._times: list[tuple[str, float]] = []

    def extract_all(self) -> None:
        for member in self._layer:
            self._layer.members = []  # type: ignore[attr-defined]  # tarfile would keep every member in memory
            self._extract_member(member)
        for path, time in reversed(self._times):
            os.utime(path, (time, time))

    def _extract_member(self, member: tarfile.TarInfo) -> None:
        parent, name = os.path.split(to_absolute_path(member.name))
        folder = self._resolve_directory(parent)
        path = os.path.join(folder, name)
        if name == _OPAQUE:
            self._mark_opaque(folder)
        elif name.startswith(_AUFS):
            pass  # AUFS metadata
        elif name.startswith(_WHITEOUT):
            self._add_whiteout(os.path.join(folder, name.removeprefix(_WHITEOUT)))
        elif (member.ischr() or member.isblk()) and not self._may_create_device(member):
            _clear(path)
            self._add_whiteout(path)
        else:
            self._space_guard.reserve(member.size)
            self._create_entry(member, path)

    def _may_create_device(self, member: tarfile.TarInfo) -> bool:
        return self._has_users and member.ischr() and (member.devmajor, member.devminor) in _HARMLESS_DEVICES

    def _resolve_directory(self, path: str, links: int = 0) -> str:
        """Resolve the symlinks in a directory path within the layer, create missing directories, and return the real path."""
        if links > _MAX_SYMLINKS:
            raise UnsafeLayerError(f"{path} has a symlink loop")
        done = "/"
        for part in filter(None, path.split("/")):
            step = os.path.join(done, part)
            if os.path.islink(step):
                step = self._resolve_directory(to_absolute_path(os.path.join(done, os.readlink(step))), links + 1)
            elif not os.path.isdir(step):
                self._make_folder(step)
            done = step
        return done

    def _create_entry(self, member: tarfile.TarInfo, path: str) -> None:
        """Create one tar entry, replacing any earlier entry at the same path."""
        if member.isdir():
            if os.path.islink(path) or not os.path.isdir(path):
                self._make_folder(path)
            self._times.append((path, member.mtime))
        else:
            _clear(path)
        if member.islnk():
            self._link(member, path)
            return  # a hard link shares the owner and mode of its target
        if member.issym():
            os.symlink(member.linkname, path)
        elif member.isfifo():
            os.mkfifo(path)
        elif member.ischr():
            os.mknod(path, stat.S_IFCHR, os.makedev(member.devmajor, member.devminor))
        elif member.isreg():
            self._write(member, path)
        elif not member.isdir():
            raise UnsafeLayerError(f"{member.name} has an unsupported file type")
        if self._has_users:
            os.chown(path, member.uid, member.gid, follow_symlinks=False)
        if not member.issym():
            removable = 0 if self._has_users or not member.isdir() else stat.S_IRWXU
            os.chmod(path, member.mode & 0o7777 | removable)
            _copy_xattrs(member, path)
        os.utime(path, (member.mtime, member.mtime), follow_symlinks=False)

    def _link(self, member: tarfile.TarInfo, path: str) -> None:
        folder, name = os.path.split(to_absolute_path(member.linkname))
        try:
            os.link(os.path.join(self._resolve_directory(folder), name), path, follow_symlinks=False)
        except FileNotFoundError:
            raise UnsafeLayerError(f"{member.name} is a hard link to {member.linkname}, which does not exist") from None

    def _write(self, member: tarfile.TarInfo, path: str) -> None:
        content = self._layer.extractfile(member)
        assert content is not None
        with open(path, "xb") as file:
            while data := content.read(_CHUNK):
                file.write(data)

    def _make_folder(self, path: str) -> None:
        """Create a directory of the layer being unpacked. If it replaces an overlayfs whiteout, mark it opaque so that the
        deleted files of lower layers stay hidden.
        """
        was_removed = os.path.lexists(path) and stat.S_ISCHR(os.lstat(path).st_mode)
        _clear(path)
        os.mkdir(path, 0o755)
        if was_removed:
            self._mark_opaque(path)

    def _add_whiteout(self, path: str) -> None:
        """Hide the lower image layers' version of `path` with an overlayfs whiteout or opaque directory. If this layer has its
        own file at that path, keep it, regardless of the order of the tar entries.
        """
        if not os.path.lexists(path):
            os.mknod(path, stat.S_IFCHR, 0)
        elif os.path.isdir(path) and not os.path.islink(path):
            self._mark_opaque(path)

    def _mark_opaque(self, folder: str) -> None:
        os.setxattr(folder, f"{'trusted' if self._has_users else 'user'}.overlay.opaque", b"y")


def _clear(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def _copy_xattrs(member: tarfile.TarInfo, path: str) -> None:
    for key, value in member.pax_headers.items():
        name = key.removeprefix(_XATTR)
        if name == key or not name.startswith(_KEPT_XATTRS) or name.startswith(_NOT_KEPT_XATTRS):
            continue
        try:
            os.setxattr(path, name, value.encode("utf-8", "surrogateescape"))
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EPERM):  # some capabilities give EPERM without root
                raise


def to_absolute_path(name: str) -> str:
    """Convert a tar entry name to an absolute path. Raises UnsafeLayerError if it escapes the root."""
    path = os.path.normpath(name.lstrip("/"))
    if path == ".." or path.startswith("../") or "\0" in path:
        raise UnsafeLayerError(f"{name} points outside the image")
    return "/" if path == "." else f"/{path}"


def unpack(folder: str, digest: str, has_users: str = "yes") -> str:
    """Unpack the image layer on stdin into `folder` and verify its digest. Return a status line for the parent process: `done
    BYTES`, or `damaged`, `refused` or `no-room` with a reason.

    If `has_users` is "no", run in a new user namespace in which root owns all files.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # exit with the daemon, which alone uses the result
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    os.umask(0)
    directory_fd = os.open(folder, os.O_RDONLY)
    try:
        if has_users == "no":
            userns.enter()
        layer = HashingReader(open_decompressed(sys.stdin.buffer))
        forbid_imports()
        os.chroot(folder)
        os.chdir("/")
        # only read() is used
        with tarfile.open(fileobj=layer, mode="r|", bufsize=_BLOCK) as archive:  # type: ignore[call-overload]
            LayerExtractor(archive, has_users=has_users == "yes").extract_all()
        if layer.finish() != digest:
            raise DigestMismatchError("the content does not match the digest in the image config")
        if libc.syncfs(directory_fd):  # the layer must be complete even after a power failure
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    except UnsafeLayerError as error:
        return f"refused {error}"
    except MemoryError:
        return "refused a tar header is too large"
    except (DigestMismatchError, tarfile.TarError, EOFError, ValueError, OverflowError, zlib.error, gzip.BadGzipFile) as error:
        return f"damaged {error}"
    except OSError as error:
        return (
            f"no-room {error.strerror}"
            if error.errno in DISK_FULL_ERRNOS
            else f"refused {error.filename or 'it'}: {error.strerror}"
        )
    return f"done {layer.bytes}"
