"""User namespaces: there a normal user is root over what is his, which is enough to unpack images and to run them.

Only that one user exists in it, so all files of an image are root's, and nothing can run as anybody else. Used by programs of
their own that cost no further import.
"""

from __future__ import annotations

import ctypes
import os

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWPID = 0x20000, 0x10000000, 0x20000000


def enter(further: int = 0) -> None:
    """Be root in a new user namespace, and with the same flags in further ones (unshare(2)). Raises OSError."""
    user, group = os.geteuid(), os.getegid()
    _call("unshare", ctypes.c_int(CLONE_NEWUSER | further), about="user namespaces")
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def trial(folder: str) -> str:
    """Why images can't run whose files are in this folder; "" if they can."""
    try:
        place = f"{folder}/trial-{os.getpid()}"
        os.mkdir(place)
        try:
            child = os.fork()
            if child == 0:
                os._exit(_mounts_in(place))
            code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        finally:
            for name in ("work/work", "work", "upper", "lower", "merged"):
                if os.path.isdir(f"{place}/{name}"):
                    os.rmdir(f"{place}/{name}")
            os.rmdir(place)
    except OSError as error:
        return f"{error.filename or folder}: {error.strerror}"
    return _REASONS[code]


_REASONS = {
    0: "",
    1: "the kernel lets normal users make no user namespaces",
    2: "the kernel can't lay the files of an image over one another without root (Linux 5.11 can)",
    3: "the kernel shows no processes to namespaces in this container",
}


def _mounts_in(place: str) -> int:
    """Do what a task with an image does, in namespaces of our own; which step fails."""
    try:
        enter(CLONE_NEWNS | CLONE_NEWPID)
    except OSError:
        return 1
    for name in ("lower", "upper", "work", "merged"):
        os.mkdir(f"{place}/{name}")
    options = f"lowerdir={place}/lower,upperdir={place}/upper,workdir={place}/work,userxattr"
    try:
        _mount("overlay", f"{place}/merged", options)
    except OSError:
        return 2
    child = os.fork()  # the first process of the new namespace
    if child == 0:
        try:
            _mount("proc", f"{place}/merged", "")
        except OSError:
            os._exit(3)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def _mount(kind: str, target: str, options: str) -> None:
    _call("mount", kind.encode(), os.fsencode(target), kind.encode(), ctypes.c_ulong(0), os.fsencode(options), about=target)


def _call(name: str, *arguments: object, about: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if getattr(libc, name)(*arguments) < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), about)
