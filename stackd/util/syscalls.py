"""Linux system calls that some Python builds omit. They raise OSError.

conda-forge and uv compile Python against old kernel headers, so their `os` and `signal` modules lack these functions even on a
current kernel. Task monitors import this module, so it must stay free of heavy imports.
"""

from __future__ import annotations

import ctypes
import os

_PIDFD_SEND_SIGNAL, _PIDFD_OPEN, _PIDFD_GETFD = 424, 434, 438
"""Numbers of system calls that glibc wraps only from 2.36. They are the same on every architecture."""

_MFD_CLOEXEC = 1
_AT_FDCWD, _AT_STATX_DONT_SYNC = -100, 0x4000

_libc = ctypes.CDLL(None, use_errno=True)

HAS_MEMFD = hasattr(_libc, "memfd_create")
"""False on macOS, where only the client runs."""


def memfd_create(name: str) -> int:
    """Create an anonymous in-memory file, and return its descriptor, which is closed on exec."""
    return _checked(_libc.memfd_create(name.encode(), _MFD_CLOEXEC))


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to a process, and becomes readable when the process exits."""
    return syscall(_PIDFD_OPEN, pid, 0)


def pidfd_getfd(pidfd: int, descriptor: int) -> int:
    """Return a copy of a file descriptor of the process that `pidfd` refers to. The copy is closed on exec."""
    return syscall(_PIDFD_GETFD, pidfd, descriptor, 0)


def pidfd_send_signal(pidfd: int, number: int) -> None:
    """Send a signal to the process that `pidfd` refers to."""
    syscall(_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def sync_filesystem(path: str) -> None:
    """Write out the whole filesystem that has a directory."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _checked(_libc.syncfs(descriptor))
    finally:
        os.close(descriptor)


def cached_device(path: str) -> int:
    """Return the device of a file. Unlike `os.stat`, this doesn't ask a file server, which may hang."""
    fields = (ctypes.c_uint32 * 64)()  # struct statx
    _checked(_libc.statx(_AT_FDCWD, os.fsencode(path), _AT_STATX_DONT_SYNC, 0, fields))
    return os.makedev(fields[34], fields[35])


def syscall(*arguments: int) -> int:
    """Make a system call, given its number and its arguments."""
    return _checked(_libc.syscall(*map(ctypes.c_long, arguments)))


def _checked(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
