"""Files into a task and out of it, as a program of its own: what Docker's API calls the archive of a container.

    python -I -S .../archive.py PID ROOT METHOD PATH [OPTION...]

PID is a process of the task, whose file tree becomes ours, so that no path and no link leads out of it. A task without one has
its home folder: ROOT, else "". For PUT the archive is read from the standard input. Out comes the head of the answer, a line of
JSON, and behind it the answer.

The tree belongs to others, and we may be root: nothing is loaded from it. So all that is needed is loaded before.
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
from stackd.content.copies import Unfit, base_of, pack, unpack
from stackd.images import userns

STAT = "X-Docker-Container-Path-Stat"

_GO_MODES = {stat.S_IFDIR: 31, stat.S_IFLNK: 27, stat.S_IFBLK: 26, stat.S_IFIFO: 25, stat.S_IFSOCK: 24}
_GO_BITS = {stat.S_ISUID: 23, stat.S_ISGID: 22, stat.S_ISVTX: 20}
_GO_CHARACTER = 1 << 26 | 1 << 21
"""How Go writes the mode of a file: kinds and rights have bits of their own."""

_PACKERS = ("zlib", "bz2", "lzma")
"""What unpacks archives that are packed: as far as this interpreter has it."""

_STATUS = {errno.ENOENT: 404, errno.ENOTDIR: 400, errno.EACCES: 403, errno.EPERM: 403, errno.EROFS: 403}


def main(pid: int, root: str, method: str, path: str, options: tuple[str, ...]) -> None:
    """`options`: `replace` lets files take the place of folders; `as USER` gives all to a user of the task."""
    place = os.path.join("/", path)
    try:
        has_users = _enter(pid, root)
        if method == "PUT":
            _put(place, options, has_users=has_users)
            _answer(200)
            return
        found = os.lstat(place)
    except (Unfit, LookupError, tarfile.TarError, EOFError) as error:
        _answer(400, why=str(error))
        return
    except OSError as error:
        _answer(_STATUS.get(error.errno or 0, 500), why=f"{error.filename or path}: {error.strerror or error}")
        return
    _answer(200, {STAT: _told(place, found), "Content-Type": "application/x-tar"})
    if method == "GET":
        pack(place, base_of(place), sys.stdout.buffer)


def _put(place: str, options: tuple[str, ...], *, has_users: bool) -> None:
    if not os.path.isdir(place):
        os.stat(place)
        raise NotADirectoryError(errno.ENOTDIR, "the extraction point is not a directory", place)
    person = users.resolve(options[options.index("as") + 1]) if has_users and "as" in options else None
    owner = (person.uid, person.gid) if person is not None else None
    unpack(sys.stdin.buffer, place, owner=owner, keeps_owners=has_users, keeps_kinds="replace" not in options)


def _enter(pid: int, root: str) -> bool:
    """See the task's file tree, and nothing else any more. Whether files in it can belong to others than root."""
    for name in _PACKERS:
        with contextlib.suppress(ImportError):
            __import__(name)
    if root and os.geteuid():
        userns.enter()
    elif not root:
        _join(pid, "user", kernel.CLONE_NEWUSER)
    with open("/proc/self/uid_map") as numbers:
        has_users = int(numbers.read().split()[2]) > 1
    if root:
        os.chroot(root)
    else:
        _join(pid, "mnt", kernel.CLONE_NEWNS)
    sys.meta_path.clear()
    os.chdir("/")
    os.umask(0)
    return has_users


def _join(pid: int, name: str, kind: int) -> None:
    theirs = f"/proc/{pid}/ns/{name}"
    if os.stat(theirs).st_ino != os.stat(f"/proc/self/ns/{name}").st_ino:
        kernel.join(theirs, kind)


def _told(path: str, found: os.stat_result) -> str:
    mode = stat.S_IMODE(found.st_mode) & 0o777
    kind = stat.S_IFMT(found.st_mode)
    mode |= _GO_CHARACTER if kind == stat.S_IFCHR else 1 << _GO_MODES[kind] if kind in _GO_MODES else 0
    for bit, place in _GO_BITS.items():
        mode |= 1 << place if found.st_mode & bit else 0
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(found.st_mtime))
    target = os.path.realpath(path) if stat.S_ISLNK(found.st_mode) else ""
    told = {"name": base_of(path), "size": found.st_size, "mode": mode, "mtime": moment, "linkTarget": target}
    return base64.b64encode(json.dumps(told).encode()).decode()


def _answer(status: int, headers: dict[str, str] | None = None, *, why: str = "") -> None:
    """`why` is what a refusal says."""
    told = headers or ({"Content-Type": "application/json"} if why else {})
    body = json.dumps({"message": why}) + "\n" if why else ""
    sys.stdout.buffer.write(f"{json.dumps({'status': status, 'headers': told})}\n{body}".encode())
    sys.stdout.buffer.flush()


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], sys.argv[3], sys.argv[4], tuple(sys.argv[5:]))
