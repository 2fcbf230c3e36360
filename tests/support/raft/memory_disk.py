"""An in-memory disk for tests and the simulator, which can fill up, fail and crash.

It records every operation and can reproduce the state after a crash at any point: with all written data (a killed process),
with only synced data (the worst power failure), or with part of the unsynced data (a torn write). File content is durable after
the file is synced; a name is durable after the directory is synced.

`after_crash` replays recorded operations, so a test can try every crash point. `after_kill` and `after_power_cut` copy the
current state without a replay, and leave the original disk unchanged.
"""

from __future__ import annotations

import enum
import errno
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import assert_never


class Step(enum.Enum):
    """The kind of a mutating disk operation."""

    CREATE = "create"
    WRITE = "write"
    SYNC = "sync"
    TRUNCATE = "truncate"
    RENAME = "rename"
    REMOVE = "remove"
    SYNC_NAMES = "sync_names"


@dataclass(frozen=True, slots=True)
class Operation:
    """A recorded disk operation. `inode` identifies the file; `size` applies to a truncation and `offset` to a write."""

    step: Step
    inode: int = 0
    name: str = ""
    new_name: str = ""
    data: bytes = b""
    size: int = 0
    offset: int = 0


@dataclass(frozen=True, slots=True)
class Crash:
    """Describes how much unsynced data survives a crash.

    `keep_unsynced=False` reverts names, sizes and content to their synced state. `torn` keeps only that many bytes of the last
    write, followed by the garbage in `tail`.
    """

    keep_unsynced: bool = True
    torn: int | None = None
    tail: bytes = b""


@dataclass(slots=True)
class _Inode:
    """An in-memory file. Its durable data is the first `synced` bytes of `content`, followed by `old`.

    `old` holds the bytes that were truncated or overwritten since the last sync.
    """

    content: bytearray = field(default_factory=bytearray)
    synced: int = 0
    old: bytes = b""

    def sync(self) -> None:
        self.synced, self.old = len(self.content), b""

    def write(self, offset: int, data: bytes) -> None:
        self._mark_dirty(offset)
        self.content[offset : offset + len(data)] = data

    def truncate(self, size: int) -> None:
        self._mark_dirty(size)
        del self.content[size:]

    def durable(self) -> bytes:
        """Return the file's content as of its last sync."""
        return bytes(self.content[: self.synced]) + self.old

    def torn(self, random: Random) -> bytes:
        """Return a random content that a power failure could leave.

        Pages reach the disk in any order, so the unsynced data may be absent, complete, partial or have a hole. Missing ranges
        contain the old data, or zeros.
        """
        new, old = self.content[self.synced :], self.old
        outcome = random.randrange(4)
        if outcome == 0:
            new = bytearray(old)
        if outcome == 2:
            kept = random.randint(0, len(new))
            new[kept:] = old[kept:]
        if outcome == 3:
            start, end = sorted(random.randint(0, len(new)) for _ in range(2))
            new[start:end] = old[start:end].ljust(end - start, b"\0")
        return bytes(self.content[: self.synced] + new)

    def _mark_dirty(self, offset: int) -> None:
        """Mark the content from `offset` onward as unsynced, remembering the durable bytes."""
        if offset < self.synced:
            self.old = bytes(self.content[offset : self.synced]) + self.old
            self.synced = offset


_NAMING = (Step.CREATE, Step.RENAME, Step.REMOVE)


class MemoryDisk:
    """An in-memory directory. `capacity_bytes` limits its size.

    `fail` is called before each operation, and may raise OSError or record a simulated delay.
    """

    def __init__(self) -> None:
        self.journal: list[Operation] = []
        self.capacity_bytes: int | None = None
        self.fail: Callable[[Operation], None] = lambda operation: None
        self._inodes: dict[int, _Inode] = {}
        self._names: dict[str, int] = {}
        self._synced_names: dict[str, int] = {}
        self._unsynced_namings: list[Operation] = []

    @classmethod
    def after_crash(cls, journal: list[Operation], crash: Crash) -> MemoryDisk:
        """Return the disk as it would be after a crash following the last operation in `journal`."""
        disk = cls()
        torn = crash.torn if journal and journal[-1].step is Step.WRITE else None
        for operation in journal[:-1] if torn is not None else journal:
            disk._apply(operation)
        if torn is not None:
            last = journal[-1]
            disk._apply(replace(last, data=last.data[:torn] + crash.tail))
        if not crash.keep_unsynced:
            return disk._copy_with(dict(disk._synced_names), _Inode.durable)
        return disk.after_kill()

    def after_kill(self) -> MemoryDisk:
        """Return the disk as it would be after a process crash, with all written data."""
        return self._copy_with(dict(self._names), lambda inode: bytes(inode.content))

    def after_power_cut(self, random: Random) -> MemoryDisk:
        """Return the disk as it could be after a power failure, with a random part of the unsynced data.

        Directory changes persist in the order in which they were made.
        """
        names = dict(self._synced_names)
        for operation in self._unsynced_namings[: random.randint(0, len(self._unsynced_namings))]:
            _change_name(names, operation)
        return self._copy_with(names, lambda inode: inode.torn(random))

    def path_of(self, name: str) -> str:
        return f"memory/{name}"

    def names(self) -> list[str]:
        return sorted(self._names)

    def read(self, name: str) -> bytes:
        return bytes(self._inodes[self._inode_of(name)].content)

    def read_part(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self._inodes[self._inode_of(name)].content[offset : offset + size])

    def create(self, name: str) -> MemoryFile:
        if name in self._names:
            raise FileExistsError(errno.EEXIST, "file exists", name)
        inode = 1 + max(self._inodes, default=0)
        self._record(Operation(Step.CREATE, inode=inode, name=name))
        return MemoryFile(self, inode)

    def open_for_append(self, name: str) -> MemoryFile:
        return MemoryFile(self, self._inode_of(name))

    def rename(self, old: str, new: str) -> None:
        self._inode_of(old)
        self._record(Operation(Step.RENAME, name=old, new_name=new))

    def remove(self, name: str) -> None:
        self._inode_of(name)
        self._record(Operation(Step.REMOVE, name=name))

    def sync_names(self) -> None:
        self._record(Operation(Step.SYNC_NAMES))

    def overwrite(self, name: str, content: bytes) -> None:
        """Replace a file's content without recording an operation, to simulate corruption or tampering."""
        inode = self._inodes[self._inode_of(name)]
        inode.content = bytearray(content)
        inode.sync()

    def used_bytes(self) -> int:
        """Return the total size of all files, which `capacity_bytes` limits."""
        return sum(len(self._inodes[number].content) for number in set(self._names.values()))

    def size(self, inode: int) -> int:
        return len(self._inodes[inode].content)

    def write(self, inode: int, offset: int, data: bytes) -> int:
        """Write as much of `data` as fits and return the byte count. Overwriting existing bytes needs no space."""
        if self.capacity_bytes is not None:
            data = data[: max(0, self.size(inode) - offset + self.capacity_bytes - self.used_bytes())]
            if not data:
                raise OSError(errno.ENOSPC, "no space left on device")
        self._record(Operation(Step.WRITE, inode=inode, data=data, offset=offset))
        return len(data)

    def sync_file(self, inode: int) -> None:
        self._record(Operation(Step.SYNC, inode=inode))

    def cut(self, inode: int, size: int) -> None:
        self._record(Operation(Step.TRUNCATE, inode=inode, size=size))

    def _inode_of(self, name: str) -> int:
        if name not in self._names:
            raise FileNotFoundError(errno.ENOENT, "no such file", name)
        return self._names[name]

    def _record(self, operation: Operation) -> None:
        self.fail(operation)
        self.journal.append(operation)
        self._apply(operation)

    def _apply(self, operation: Operation) -> None:
        if operation.step in _NAMING:
            _change_name(self._names, operation)
            self._unsynced_namings.append(operation)
        match operation.step:
            case Step.CREATE:
                self._inodes[operation.inode] = _Inode()
            case Step.WRITE:
                self._inodes[operation.inode].write(operation.offset, operation.data)
            case Step.SYNC:
                self._inodes[operation.inode].sync()
            case Step.TRUNCATE:
                self._inodes[operation.inode].truncate(operation.size)
            case Step.SYNC_NAMES:
                self._synced_names = dict(self._names)
                self._unsynced_namings.clear()
            case Step.RENAME | Step.REMOVE:
                pass  # these change only names
            case _:
                assert_never(operation.step)

    def _copy_with(self, names: dict[str, int], content: Callable[[_Inode], bytes]) -> MemoryDisk:
        """Return a new disk with the given names and contents, all of it synced."""
        found = MemoryDisk()
        found._names, found._synced_names = names, dict(names)
        for inode in names.values():
            found._inodes[inode] = _Inode(bytearray(content(self._inodes[inode])))
            found._inodes[inode].sync()
        return found


def _change_name(names: dict[str, int], operation: Operation) -> None:
    if operation.step is Step.CREATE:
        names[operation.name] = operation.inode
    elif operation.step is Step.RENAME:
        names[operation.new_name] = names.pop(operation.name)
    else:
        del names[operation.name]


class MemoryFile:
    """An open file of a MemoryDisk."""

    def __init__(self, disk: MemoryDisk, inode: int) -> None:
        self._disk = disk
        self._inode = inode
        self._end = disk.size(inode)

    def write(self, data: bytes | memoryview) -> int:
        written = self._disk.write(self._inode, self._end, bytes(data))
        self._end += written
        return written

    def preallocate(self, size: int) -> None:
        self._disk.write(self._inode, self._end, bytes(size))

    def sync(self) -> None:
        self._disk.sync_file(self._inode)

    def truncate(self, size: int) -> None:
        self._disk.cut(self._inode, size)
        self._end = size

    def close(self) -> None:
        pass
