"""Network namespaces: work inside of any, and named ones that outlive the daemon. Sockets that are made inside stay there,
whatever thread uses them.

A named namespace is a file that the namespace is mounted on, as `ip netns` makes them, in a directory of our own: so `nsenter
--net=FILE` leads there. It lasts until it is unmounted or the host goes down.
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
    """What `function` returns in the network namespace that a file stands for. Only the calling thread goes there, and back."""
    with _away():
        descriptor = os.open(namespace, os.O_RDONLY)
        try:
            _call("setns", descriptor, _CLONE_NEWNET, about=namespace)
        finally:
            os.close(descriptor)
        return function()


def make(path: Path) -> None:
    """A new namespace under this name; one that is there stays."""
    if is_namespace(path):
        return
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.touch(mode=0o400)

    with _away():
        _call("unshare", _CLONE_NEWNET, about=str(path))
        _call("mount", _OWN.encode(), os.fsencode(path), b"none", ctypes.c_ulong(_MS_BIND), None, about=str(path))


def remove(path: Path) -> None:
    """Let go of a named namespace; fine if there is none."""
    while is_namespace(path):
        _call("umount2", os.fsencode(path), _MNT_DETACH, about=str(path))
    path.unlink(missing_ok=True)


def is_namespace(path: Path) -> bool:
    """Whether a namespace is mounted there: after a crash there may be the bare file."""
    try:
        return path.stat().st_dev == os.stat(_OWN).st_dev
    except FileNotFoundError:
        return False


@contextmanager
def _away() -> Iterator[None]:
    """Within it the thread may change its network namespace."""
    home = os.open(_OWN, os.O_RDONLY)
    try:
        yield
    finally:
        is_home = os.path.samestat(os.fstat(home), os.stat(_OWN))  # who isn't root gets nowhere, and couldn't come back
        if not is_home and _libc.setns(home, _CLONE_NEWNET) != 0:
            os.abort()  # can't be; but a thread that went on elsewhere would change the wrong host
        os.close(home)


def _call(name: str, *arguments: object, about: str) -> None:
    if getattr(_libc, name)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), about)
