"""User namespaces, in which an unprivileged user is root over their own files. That is enough to unpack and run images.

Only one user is mapped, so root owns all of an image's files and no process can run as another user. Standalone helper programs
use this module, so it has minimal imports.
"""

from __future__ import annotations

import ctypes
import os

CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWPID = 0x20000, 0x10000000, 0x20000000


def enter(extra_flags: int = 0) -> None:
    """Become root in a new user namespace. `extra_flags` are additional unshare(2) flags. Raises OSError."""
    user, group = os.geteuid(), os.getegid()
    _call("unshare", ctypes.c_int(CLONE_NEWUSER | extra_flags), about="user namespaces")
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)


def probe_rootless_support(folder: str) -> str:
    """Test whether images stored in `folder` can run without root. Return the reason if they cannot, else ""."""
    try:
        directory = f"{folder}/trial-{os.getpid()}"
        os.mkdir(directory)
        try:
            child = os.fork()
            if child == 0:
                os._exit(_try_mounts(directory))
            code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        finally:
            for name in ("work/work", "work", "upper", "lower", "merged"):
                if os.path.isdir(f"{directory}/{name}"):
                    os.rmdir(f"{directory}/{name}")
            os.rmdir(directory)
    except OSError as error:
        return f"{error.filename or folder}: {error.strerror}"
    return _REASONS[code]


_REASONS = {
    0: "",
    1: "the kernel does not allow unprivileged user namespaces",
    2: "the kernel does not support overlayfs without root (requires Linux 5.11)",
    3: "cannot mount /proc in a new namespace inside this container",
}


def _try_mounts(directory: str) -> int:
    """Test the steps that a rootless container needs: (1) creating namespaces, (2) mounting overlayfs, (3) mounting /proc.
    Return the number of the step that failed, or 0.
    """
    try:
        enter(CLONE_NEWNS | CLONE_NEWPID)
    except OSError:
        return 1
    for name in ("lower", "upper", "work", "merged"):
        os.mkdir(f"{directory}/{name}")
    options = f"lowerdir={directory}/lower,upperdir={directory}/upper,workdir={directory}/work,userxattr"
    try:
        _mount("overlay", f"{directory}/merged", options)
    except OSError:
        return 2
    child = os.fork()  # PID 1 of the new namespace
    if child == 0:
        try:
            _mount("proc", f"{directory}/merged", "")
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
