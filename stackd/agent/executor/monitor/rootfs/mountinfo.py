"""Parser for /proc/self/mountinfo (proc(5))."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


class MountInfo:
    """A line of mountinfo. `root` is the mounted directory within its filesystem; `peers` holds tags such as `shared:12` and
    `master:3`.
    """

    __slots__ = ("device", "kind", "path", "peers", "read_only", "root")

    def __init__(self, line: bytes) -> None:
        before, _, after = line.partition(b" - ")
        _, _, device, root, path, options, *peers = before.split(b" ")
        self.device = os.makedev(*map(int, device.split(b":")))
        self.root = unescape(root)
        self.path = unescape(path)
        self.read_only = b"ro" in options.split(b",")
        self.peers = b" ".join(peers).decode()
        self.kind = after.split(b" ", 1)[0].decode()


def mounts() -> Iterator[MountInfo]:
    """Yield the mounts of the current mount namespace in the order of their creation."""
    with open("/proc/self/mountinfo", "rb") as lines:
        yield from map(MountInfo, lines)


def unescape(path: bytes) -> str:
    """Decode the octal escapes that mountinfo uses for spaces, newlines and backslashes in a path."""
    first, *others = path.split(b"\\")  # no codec: Python cannot import codecs after pivot_root
    return os.fsdecode(first + b"".join(bytes((int(part[:3], 8),)) + part[3:] for part in others))
