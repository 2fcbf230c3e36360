"""What is mounted where, as the kernel tells it (proc(5), mountinfo)."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


class Mounted:
    """A mount of this namespace. `root` is the folder of its file system that it shows; `peers` are words such as
    `shared:12` and `master:3`."""

    __slots__ = ("kind", "path", "peers", "read_only", "root")

    def __init__(self, line: bytes) -> None:
        before, _, after = line.partition(b" - ")
        _, _, _, root, path, options, *peers = before.split(b" ")
        self.root = _plain(root)
        self.path = _plain(path)
        self.read_only = b"ro" in options.split(b",")
        self.peers = b" ".join(peers).decode()
        self.kind = after.split(b" ", 1)[0].decode()


def mounts() -> Iterator[Mounted]:
    """Every mount, in the order in which they were made."""
    with open("/proc/self/mountinfo", "rb") as lines:
        yield from map(Mounted, lines)


def _plain(path: bytes) -> str:
    """A path as it was before the kernel wrote blanks, newlines and backslashes in octal."""
    first, *others = path.split(b"\\")  # by hand: inside of an image the interpreter no longer finds its codecs
    return os.fsdecode(first + b"".join(bytes((int(part[:3], 8),)) + part[3:] for part in others))
