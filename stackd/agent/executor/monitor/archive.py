"""Helper program that copies files into and out of a task, like the container archive endpoint of the Docker API.

    python -I -S .../archive.py PID ROOT METHOD PATH [OPTION...]

The program enters the mount namespace of PID, so no path or symlink can escape the task's root filesystem. For a task without a
mount namespace, ROOT is its home directory; otherwise ROOT is "". PUT reads a tar archive from stdin. The output is one line of
JSON with the status and headers, followed by the response body.

The task's files are untrusted and this program may run as root, so it imports everything before it enters the task.
"""

from __future__ import annotations

import base64
import contextlib
import errno
import json
import os
import stat
import sys
import time

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/agent/executor/")[0])

import tarfile

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs import users
from stackd.content.tar_copy import InvalidArchive, archive_base_name, pack, unpack
from stackd.images import userns
from stackd.util.import_guard import forbid_imports

STAT = "X-Docker-Container-Path-Stat"

_GO_MODES = {stat.S_IFDIR: 31, stat.S_IFLNK: 27, stat.S_IFBLK: 26, stat.S_IFIFO: 25, stat.S_IFSOCK: 24}
_GO_BITS = {stat.S_ISUID: 23, stat.S_ISGID: 22, stat.S_ISVTX: 20}
_GO_CHARACTER = 1 << 26 | 1 << 21
"""File type and permission bits of Go's `os.FileMode`, which differ from those of stat(2)."""

_COMPRESSION_MODULES = ("zlib", "bz2", "lzma")
"""Decompression modules to import in advance, if this interpreter has them."""

_STATUS = {errno.ENOENT: 404, errno.ENOTDIR: 400, errno.EACCES: 403, errno.EPERM: 403, errno.EROFS: 403}


def main(pid: int, root: str, method: str, path: str, options: tuple[str, ...]) -> None:
    """Handle one `docker cp`-style request: read, stat or extract a tar archive at `path` in a task's filesystem.

    In `options`, `replace` allows a file to overwrite a directory, and `as USER` makes that user of the task own all files.
    `layer` says that ROOT is an overlay's upper directory.
    """
    place = os.path.join("/", path)
    try:
        has_users = _enter_task_root(pid, root)
        if method == "PUT":
            _put(place, options, has_users=has_users)
            _write_response(200)
            return
        file_stat = os.lstat(place)
    except (InvalidArchive, LookupError, tarfile.TarError, EOFError) as error:
        _write_response(400, why=str(error))
        return
    except OSError as error:
        _write_response(_STATUS.get(error.errno or 0, 500), why=f"{error.filename or path}: {error.strerror or error}")
        return
    _write_response(200, {STAT: _encode_path_stat(place, file_stat), "Content-Type": "application/x-tar"})
    if method == "GET":
        omit = has_no_content if options == ("layer",) else None
        pack(place, archive_base_name(place), sys.stdout.buffer, omit=omit)


def has_no_content(path: str, found: os.stat_result) -> bool:
    """Return True for an overlay's marks of a deleted file, and of one whose content is still in the image."""
    if stat.S_ISCHR(found.st_mode):
        return True
    return stat.S_ISREG(found.st_mode) and "trusted.overlay.metacopy" in os.listxattr(path)


def _put(place: str, options: tuple[str, ...], *, has_users: bool) -> None:
    if not os.path.isdir(place):
        os.stat(place)
        raise NotADirectoryError(errno.ENOTDIR, "the extraction point is not a directory", place)
    user = users.resolve(options[options.index("as") + 1]) if has_users and "as" in options else None
    owner = (user.uid, user.gid) if user is not None else None
    unpack(sys.stdin.buffer, place, owner=owner, keeps_owners=has_users, keeps_kinds=options[:1] != ("replace",))


def _enter_task_root(pid: int, root: str) -> bool:
    """Enter the task's root filesystem for good. Return True if users other than root can own files there."""
    for name in _COMPRESSION_MODULES:
        with contextlib.suppress(ImportError):
            __import__(name)
    if root and os.geteuid():
        userns.enter()
    elif not root:
        _enter_namespace(pid, "user", kernel.CLONE_NEWUSER)
    with open("/proc/self/uid_map") as numbers:
        has_users = int(numbers.read().split()[2]) > 1
    forbid_imports()
    if root:
        os.chroot(root)
    else:
        _enter_namespace(pid, "mnt", kernel.CLONE_NEWNS)
    os.chdir("/")
    os.umask(0)
    return has_users


def _enter_namespace(pid: int, name: str, kind: int) -> None:
    theirs = f"/proc/{pid}/ns/{name}"
    if os.stat(theirs).st_ino != os.stat(f"/proc/self/ns/{name}").st_ino:
        kernel.setns(theirs, kind)


def _encode_path_stat(path: str, file_stat: os.stat_result) -> str:
    mode = stat.S_IMODE(file_stat.st_mode) & 0o777
    kind = stat.S_IFMT(file_stat.st_mode)
    mode |= _GO_CHARACTER if kind == stat.S_IFCHR else 1 << _GO_MODES[kind] if kind in _GO_MODES else 0
    for bit, place in _GO_BITS.items():
        mode |= 1 << place if file_stat.st_mode & bit else 0
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(file_stat.st_mtime))
    target = os.path.realpath(path) if stat.S_ISLNK(file_stat.st_mode) else ""
    fields = {"name": archive_base_name(path), "size": file_stat.st_size, "mode": mode, "mtime": moment, "linkTarget": target}
    return base64.b64encode(json.dumps(fields).encode()).decode()


def _write_response(status: int, headers: dict[str, str] | None = None, *, why: str = "") -> None:
    """Write the status and headers to stdout, followed by a JSON error body if `why` is given."""
    fields = headers or ({"Content-Type": "application/json"} if why else {})
    body = json.dumps({"message": why}) + "\n" if why else ""
    sys.stdout.buffer.write(f"{json.dumps({'status': status, 'headers': fields})}\n{body}".encode())
    sys.stdout.buffer.flush()


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], sys.argv[3], sys.argv[4], tuple(sys.argv[5:]))
