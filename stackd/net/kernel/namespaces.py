"""Network namespaces: running code inside one, and named namespaces that outlive the daemon.

A socket stays in the namespace in which it was opened, whichever thread uses it. A named namespace is bind-mounted on a file,
as with `ip netns`, so `nsenter --net=FILE` enters it. It lasts until it is unmounted or the host reboots.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

_CLONE_NEWNET = 0x40000000
_MS_BIND, _MNT_DETACH = 0x1000, 2
_OWN = "/proc/thread-self/ns/net"

_libc = ctypes.CDLL(None, use_errno=True)


def inside(namespace: str, function: Callable[[], T]) -> T:
    """Call `function` in the network namespace at the path `namespace` and return its result. Only the calling thread enters
    the namespace, and it switches back afterwards.
    """
    with _restoring_namespace():
        descriptor = os.open(namespace, os.O_RDONLY)
        try:
            _call("setns", descriptor, _CLONE_NEWNET, path_for_error=namespace)
        finally:
            os.close(descriptor)
        return function()


def make(path: Path) -> None:
    """Create a named network namespace at `path`, unless one exists there."""
    if is_namespace(path):
        return
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch(mode=0o400)

    with _restoring_namespace():
        _call("unshare", _CLONE_NEWNET, path_for_error=str(path))
        _call("mount", _OWN.encode(), os.fsencode(path), b"none", ctypes.c_ulong(_MS_BIND), None, path_for_error=str(path))


@contextmanager
def anonymous() -> Iterator[int]:
    """Create a network namespace and provide its descriptor. After the block, it lasts only as long as sockets in it."""
    with _restoring_namespace():
        _call("unshare", _CLONE_NEWNET, path_for_error=_OWN)
        descriptor = os.open(_OWN, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def remove(path: Path) -> None:
    """Unmount and delete a named network namespace, if it exists."""
    while is_namespace(path):
        _call("umount2", os.fsencode(path), _MNT_DETACH, path_for_error=str(path))
    path.unlink(missing_ok=True)


def is_namespace(path: Path) -> bool:
    """Return True if a namespace is mounted at `path`. A crash may leave only the empty file."""
    try:
        return path.stat().st_dev == os.stat(_OWN).st_dev
    except FileNotFoundError:
        return False


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    """Restore the calling thread's network namespace at the end of the block."""
    original = os.open(_OWN, os.O_RDONLY)
    try:
        yield
    finally:
        is_unchanged = os.path.samestat(
            os.fstat(original), os.stat(_OWN)
        )  # without root, the thread never left and setns would fail
        if not is_unchanged and _libc.setns(original, _CLONE_NEWNET) != 0:
            os.abort()  # should never happen, but a thread left in the wrong namespace would change the wrong network
        os.close(original)


def _call(name: str, *arguments: object, path_for_error: str) -> None:
    if getattr(_libc, name)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), path_for_error)
