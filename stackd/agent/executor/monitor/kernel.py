"""ctypes wrappers for system calls that the os module lacks. They raise OSError naming the failed path or call.

`os.setns` and `os.unshare` can replace theirs once `base.previous_release.RUN_ON_3_11` is gone.
"""

from __future__ import annotations

import ctypes
import os

MS_RDONLY, MS_NOSUID, MS_NODEV, MS_NOEXEC = 0x1, 0x2, 0x4, 0x8
MS_REMOUNT, MS_BIND, MS_REC, MS_PRIVATE = 0x20, 0x1000, 0x4000, 0x40000
MS_SLAVE, MS_SHARED = 0x80000, 0x100000
MNT_DETACH = 2
CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x4000000, 0x8000000, 0x20000000, 0x40000000
CLONE_NEWCGROUP, CLONE_NEWUSER = 0x2000000, 0x10000000

ATIME_FLAGS = {"noatime": 0x400, "nodiratime": 0x800, "relatime": 0x200000, "strictatime": 0x1000000}
PROPAGATION = {
    "private": MS_PRIVATE,
    "rprivate": MS_PRIVATE | MS_REC,
    "slave": MS_SLAVE,
    "rslave": MS_SLAVE | MS_REC,
    "shared": MS_SHARED,
    "rshared": MS_SHARED | MS_REC,
}
"""Mount flags for each of Docker's bind propagation modes."""

_OPEN_TREE, _MOVE_MOUNT = 428, 429
"""Numbers of system calls that libc may not wrap yet. They are the same on every architecture."""
_AT_FDCWD, _AT_RECURSIVE, _OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH = -100, 0x8000, 1, 4

_RENAME_EXCHANGE = 2
_TIOCSCTTY = 0x540E

_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_SECCOMP = 22
_PR_CAPBSET_DROP = 24
_PR_SET_CHILD_SUBREAPER = 36
_PR_SET_NO_NEW_PRIVS = 38
_SECCOMP_MODE_FILTER = 2
_CAPABILITY_VERSION_3 = 0x20080522

_libc = ctypes.CDLL(None, use_errno=True)


def _call(name: str, *arguments: object, about: str = "") -> None:
    if getattr(_libc, name)(*arguments) < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), about or name)


def mount(source: str | None, target: str, kind: str | None = None, flags: int = 0, options: str = "") -> None:
    """Mount a filesystem with mount(2)."""
    _call(
        "mount",
        os.fsencode(source) if source is not None else None,
        os.fsencode(target),
        kind.encode() if kind is not None else None,
        ctypes.c_ulong(flags),
        os.fsencode(options) if options else None,
        about=f"mount {target}",
    )


def bind(source: str, target: str, *, read_only: bool = False) -> None:
    """Bind-mount `source` recursively at `target`.

    `read_only` affects only the top mount, and preserves its nosuid, nodev and noexec flags (statvfs uses the same bits).
    """
    mount(source, target, None, MS_BIND | MS_REC)
    if read_only:
        make_read_only(target)


def make_read_only(target: str) -> None:
    """Remount `target` read-only."""
    kept = os.statvfs(target).f_flag & (MS_NOSUID | MS_NODEV | MS_NOEXEC)
    mount(None, target, None, MS_BIND | MS_REMOUNT | MS_RDONLY | kept)


def open_tree(path: str) -> int:
    """Return a file descriptor for a detached recursive clone of the mount at `path` (open_tree(2), Linux 5.2).

    The clone keeps its propagation type (shared or slave), which a bind mount from a private namespace would lose.
    """
    flags = ctypes.c_uint(_OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC)
    return _syscall(_OPEN_TREE, ctypes.c_int(_AT_FDCWD), os.fsencode(path), flags, about=path)


def move_mount(tree: int, target: str) -> None:
    """Attach a mount returned by `open_tree` at `target`, with move_mount(2)."""
    at = ctypes.c_int(_AT_FDCWD)
    flags = ctypes.c_uint(_MOVE_MOUNT_F_EMPTY_PATH)
    _syscall(_MOVE_MOUNT, ctypes.c_int(tree), b"", at, os.fsencode(target), flags, about=f"mount {target}")


def _syscall(number: int, *arguments: object, about: str) -> int:
    result: int = _libc.syscall(ctypes.c_long(number), *arguments)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), about)
    return result


def unmount(target: str) -> None:
    """Unmount `target` lazily (MNT_DETACH), so that open files remain usable."""
    _call("umount2", os.fsencode(target), MNT_DETACH, about=f"umount {target}")


def pivot_root(new: str, old: str) -> None:
    """Change the root mount with pivot_root(2)."""
    _call("pivot_root", os.fsencode(new), os.fsencode(old))


def unshare(flags: int) -> None:
    """Create new namespaces with unshare(2)."""
    _call("unshare", flags)


def setns(namespace: str, kind: int) -> None:
    """Enter the namespace at the path `namespace` with setns(2)."""
    descriptor = os.open(namespace, os.O_RDONLY)
    try:
        _call("setns", ctypes.c_int(descriptor), ctypes.c_int(kind), about=namespace)
    finally:
        os.close(descriptor)


def set_hostname(name: str) -> None:
    """Set the hostname of the current UTS namespace."""
    data = name.encode()
    _call("sethostname", data, ctypes.c_size_t(len(data)))


def set_parent_death_signal(number: int) -> None:
    """Request signal `number` when the parent process exits (PR_SET_PDEATHSIG)."""
    _prctl(_PR_SET_PDEATHSIG, number)


def set_child_subreaper() -> None:
    """Make this process a child subreaper, so that orphaned descendants are reparented to it."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def set_not_dumpable() -> None:
    """Deny other processes ptrace and /proc access to this process until it executes a program."""
    _prctl(_PR_SET_DUMPABLE, 0)


def no_new_privileges() -> None:
    """Set no_new_privs, so that execve ignores set-user-ID bits and file capabilities."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def install_seccomp_filter(program: bytes) -> None:
    """Install a seccomp BPF filter for this process and its descendants."""
    code = ctypes.create_string_buffer(program, len(program))
    # struct sock_fprog: the number of 8-byte instructions, and a pointer to them
    filter = (ctypes.c_size_t * 2)(len(program) // 8, ctypes.addressof(code))
    _call("prctl", _PR_SET_SECCOMP, ctypes.c_ulong(_SECCOMP_MODE_FILTER), filter, about="seccomp")


def set_controlling_terminal(descriptor: int) -> None:
    """Make `descriptor` the controlling terminal of this process, which must be a session leader."""
    _call("ioctl", ctypes.c_int(descriptor), ctypes.c_ulong(_TIOCSCTTY), ctypes.c_int(0), about="terminal")


def set_rlimit(number: int, soft: int, hard: int) -> None:
    """Set a resource limit with setrlimit(2). -1 means unlimited."""
    _call("setrlimit", ctypes.c_int(number), (ctypes.c_ulong * 2)(soft, hard), about="ulimit")


def limit_bounding_set(kept: int) -> None:
    """Remove every capability that is not in the bit set `kept` from the bounding set."""
    for number in range(_last_capability() + 1):
        if not kept >> number & 1:
            _prctl(_PR_CAPBSET_DROP, number)


def set_capabilities(kept: int) -> None:
    """Set the permitted and effective capabilities to the bit set `kept`, and clear the inheritable set.

    Capabilities that this process lacks, or that the kernel doesn't know, are ignored.
    """
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    kept &= _permitted_capabilities()
    low, high = kept & 0xFFFFFFFF, kept >> 32
    _call("capset", header, (ctypes.c_uint32 * 6)(low, low, 0, high, high, 0))


def _last_capability() -> int:
    with open("/proc/sys/kernel/cap_last_cap") as last:
        return int(last.read())


def _permitted_capabilities() -> int:
    """Return the permitted capabilities of this process. A daemon in a container has only a subset."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()
    _call("capget", header, sets)
    return sets[1] | sets[4] << 32


def _prctl(option: int, value: int) -> None:
    _call("prctl", option, ctypes.c_ulong(value), ctypes.c_ulong(0), ctypes.c_ulong(0), ctypes.c_ulong(0))


def rename_exchange(first: str, second: str) -> None:
    """Swap two paths atomically with RENAME_EXCHANGE. They must be on the same filesystem, which must support the flag."""
    at, flags = ctypes.c_int(_AT_FDCWD), ctypes.c_uint(_RENAME_EXCHANGE)
    _call("renameat2", at, os.fsencode(first), at, os.fsencode(second), flags, about=first)
