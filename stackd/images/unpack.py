"""Unpacks one layer of an image, as a program of its own (`__main__`) that costs no further import.

The new folder becomes its root before it reads an entry, so no name and no link in the layer leads out of it. What tries to is
refused, and so are device files. Marks of removed files become what overlayfs takes for such marks. Its one line of output is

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
from stackd.images.room import FULL, Room

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

LAYER_BYTES = 64 << 30
"""The most that a layer may hold: ten times what the largest in use do."""

_CHUNK, _BLOCK = 1 << 20, 1 << 16
_REMOVED, _OPAQUE, _AUFS = ".wh.", ".wh..wh..opq", ".wh..wh."
_XATTR = "SCHILY.xattr."
_KEPT_XATTRS = ("security.capability", "user.")
"""The others belong to the kernel or to the host; those of overlayfs could lead anywhere."""
_NOT_KEPT_XATTRS = "user.overlay."

_MOST_LINKS = 40
"""As many as the kernel follows."""

_MEMORY_BYTES = 1 << 30
"""What this program may take: a header can ask for any size."""

_GZIP = b"\x1f\x8b"
_PR_SET_PDEATHSIG = 1


class Unfit(Exception):
    """The layer holds what no image may have."""


class Spoilt(Exception):
    """The layer isn't the one that was asked for."""


class Measured:
    """A stream that knows how much it gave, and its digest."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._digest = hashlib.sha256()
        self.bytes = 0

    def read(self, size: int = -1) -> bytes:
        data = self._stream.read(min(size, _CHUNK) if size >= 0 else _CHUNK)
        self._digest.update(data)
        self.bytes += len(data)
        if self.bytes > LAYER_BYTES:
            raise Unfit(f"it holds more than {LAYER_BYTES >> 30} GiB")
        return data

    def finish(self) -> str:
        """The digest of all there is."""
        while self.read():
            pass
        return self._digest.hexdigest()


def unpacked(packed: BinaryIO) -> BinaryIO:
    """What a layer is when nothing compresses it."""
    start = packed.read(4)
    packed.seek(0)
    if start == zstd.MAGIC:
        return zstd.ZstdReader(packed)  # type: ignore[return-value]  # it reads, and nobody asks for more
    return gzip.open(packed) if start.startswith(_GZIP) else packed  # type: ignore[return-value]  # a reader as good as any


class Tree:
    """The layer's files, as far as they are there. Its root is that of this process. `has_users`: files may belong to others
    than root."""

    def __init__(self, layer: tarfile.TarFile, *, has_users: bool) -> None:
        self._layer = layer
        self._has_users = has_users
        self._room = Room("/")
        self._times: list[tuple[str, float]] = []

    def fill(self) -> None:
        for member in self._layer:
            self._layer.members = []  # type: ignore[attr-defined]  # else it would keep all of them in memory
            self._put(member)
        for path, time in reversed(self._times):
            os.utime(path, (time, time))

    def _put(self, member: tarfile.TarInfo) -> None:
        above, name = os.path.split(inside(member.name))
        folder = self._folder(above)
        path = os.path.join(folder, name)
        if name == _OPAQUE:
            self._hide_below(folder)
        elif name.startswith(_AUFS):
            pass  # what another file system once wrote down for itself
        elif name.startswith(_REMOVED):
            self._mark_removed(os.path.join(folder, name.removeprefix(_REMOVED)))
        elif not (member.ischr() or member.isblk()):
            self._room.take(member.size)
            self._make(member, path)
        elif not path.startswith("/dev/"):  # a task has devices of its own there
            raise Unfit(f"{member.name} is a device file")

    def _folder(self, path: str, links: int = 0) -> str:
        """A folder where it really is, made if it's missing: a link on the way may lead to another place in the layer."""
        if links > _MOST_LINKS:
            raise Unfit(f"{path} leads in a circle")
        done = "/"
        for part in filter(None, path.split("/")):
            step = os.path.join(done, part)
            if os.path.islink(step):
                step = self._folder(inside(os.path.join(done, os.readlink(step))), links + 1)
            elif not os.path.isdir(step):
                self._make_folder(step)
            done = step
        return done

    def _make(self, member: tarfile.TarInfo, path: str) -> None:
        """One entry, in the place of what an earlier one has made there."""
        if member.isdir():
            if os.path.islink(path) or not os.path.isdir(path):
                self._make_folder(path)
            self._times.append((path, member.mtime))
        else:
            _clear(path)
        if member.islnk():
            self._link(member, path)
            return  # owner and mode are those of the other name
        if member.issym():
            os.symlink(member.linkname, path)
        elif member.isfifo():
            os.mkfifo(path)
        elif member.isreg():
            self._write(member, path)
        elif not member.isdir():
            raise Unfit(f"{member.name} is of an unknown kind")
        if self._has_users:
            os.chown(path, member.uid, member.gid, follow_symlinks=False)
        if not member.issym():
            removable = 0 if self._has_users or not member.isdir() else stat.S_IRWXU
            os.chmod(path, member.mode & 0o7777 | removable)
            _label(member, path)
        os.utime(path, (member.mtime, member.mtime), follow_symlinks=False)

    def _link(self, member: tarfile.TarInfo, path: str) -> None:
        folder, name = os.path.split(inside(member.linkname))
        try:
            os.link(os.path.join(self._folder(folder), name), path, follow_symlinks=False)
        except FileNotFoundError:
            raise Unfit(f"{member.name} is a link to {member.linkname}, which isn't there") from None

    def _write(self, member: tarfile.TarInfo, path: str) -> None:
        content = self._layer.extractfile(member)
        assert content is not None
        with open(path, "xb") as file:
            while data := content.read(_CHUNK):
                file.write(data)

    def _make_folder(self, path: str) -> None:
        """A new folder. Where the layer has said that one of this name was removed, nothing of that one shows through."""
        was_removed = os.path.lexists(path) and stat.S_ISCHR(os.lstat(path).st_mode)
        _clear(path)
        os.mkdir(path, 0o755)
        if was_removed:
            self._hide_below(path)

    def _mark_removed(self, path: str) -> None:
        """Hide what lower layers have there; this layer's own stays, whichever came first."""
        if not os.path.lexists(path):
            os.mknod(path, stat.S_IFCHR, 0)
        elif os.path.isdir(path) and not os.path.islink(path):
            self._hide_below(path)

    def _hide_below(self, folder: str) -> None:
        os.setxattr(folder, f"{'trusted' if self._has_users else 'user'}.overlay.opaque", b"y")


def _clear(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def _label(member: tarfile.TarInfo, path: str) -> None:
    for key, value in member.pax_headers.items():
        name = key.removeprefix(_XATTR)
        if name == key or not name.startswith(_KEPT_XATTRS) or name.startswith(_NOT_KEPT_XATTRS):
            continue
        try:
            os.setxattr(path, name, value.encode("utf-8", "surrogateescape"))
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EPERM):  # the second without root, for some capabilities
                raise


def inside(name: str) -> str:
    """A name in the layer as an absolute path. Raises Unfit for one that leads out."""
    path = os.path.normpath(name.lstrip("/"))
    if path == ".." or path.startswith("../") or "\0" in path:
        raise Unfit(f"{name} leads out of the image")
    return "/" if path == "." else f"/{path}"


def unpack(folder: str, digest: str, has_users: str = "yes") -> str:
    """All of it; the line to say. `has_users` "no": in a namespace of our own, where all files are root's."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # nobody would take what it makes
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    os.umask(0)
    place = os.open(folder, os.O_RDONLY)
    try:
        if has_users == "no":
            userns.enter()
        layer = Measured(unpacked(sys.stdin.buffer))
        os.chroot(folder)
        os.chdir("/")
        with tarfile.open(fileobj=layer, mode="r|", bufsize=_BLOCK) as archive:  # type: ignore[call-overload]  # it only reads
            Tree(archive, has_users=has_users == "yes").fill()
        if layer.finish() != digest:
            raise Spoilt("its content has another digest than the image says")
        if libc.syncfs(place):  # whoever finds the layer later, also after a power cut, finds all of it
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    except Unfit as error:
        return f"refused {error}"
    except MemoryError:
        return "refused it has a header that is too large"
    except (Spoilt, tarfile.TarError, EOFError, ValueError, zlib.error, gzip.BadGzipFile) as error:
        return f"damaged {error}"
    except OSError as error:
        return f"no-room {error.strerror}" if error.errno in FULL else f"refused {error.filename or 'it'}: {error.strerror}"
    return f"done {layer.bytes}"
