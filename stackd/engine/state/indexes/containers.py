"""Data structures for the state's secondary indexes: bucketed keys, counters and a sorted set.

A fork is independent of its origin and may be read in another thread. It copies the tables and shares the rows, which takes
about a millisecond for 10,000 tasks. Only snapshots and plans need a fork.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import batched
from typing import Protocol, Self

Position = tuple[int, str]
"""An element of a sorted set: a (number, key) pair, such as a node's task count and ID."""


class Rows[R](Protocol):
    """Read-only interface of a table."""

    def get(self, key: str) -> R | None: ...

    def values(self) -> Iterable[R]: ...

    def __len__(self) -> int: ...

    def __contains__(self, key: str) -> bool: ...


class _Bucket[V]:
    """The record keys that share one value in a secondary index, such as the tasks of one service, in insertion order."""

    __slots__ = ("keys", "token")

    def __init__(self, token: object, keys: dict[str, V]) -> None:
        self.token = token
        self.keys = keys


class _Buckets[V]:
    """A copy-on-write mapping from bucket names to keys with values."""

    __slots__ = ("_buckets", "_token")

    def __init__(self) -> None:
        self._token = object()
        self._buckets: dict[str, _Bucket[V]] = {}

    def fork(self) -> Self:
        """Return an independent copy-on-write copy."""
        other = self.__new__(type(self))
        other._token = object()
        other._buckets = self._buckets.copy()
        self._token = object()
        return other

    def _writable(self, bucket: str) -> dict[str, V]:
        found = self._buckets.get(bucket)
        if found is None or found.token is not self._token:
            found = _Bucket(self._token, dict(found.keys) if found else {})
            self._buckets[bucket] = found
        return found.keys


class Index(_Buckets[None]):
    """A secondary index of keys by bucket, for example the tasks of each service."""

    __slots__ = ()

    def keys(self, bucket: str) -> Iterable[str]:
        found = self._buckets.get(bucket)
        return found.keys if found else ()

    def move(self, key: str, source: Collection[str], target: Collection[str]) -> None:
        """Move `key` from the buckets in `source` to the buckets in `target`."""
        for bucket in source:
            if bucket not in target:
                keys = self._writable(bucket)
                keys.pop(key, None)
                if not keys:
                    del self._buckets[bucket]
        for bucket in target:
            if bucket not in source:
                self._writable(bucket)[key] = None


class Counts(_Buckets[int]):
    """Non-zero counts of keys by bucket, for example the number of tasks of each service on each node."""

    __slots__ = ()

    def of(self, bucket: str) -> Mapping[str, int]:
        found = self._buckets.get(bucket)
        return found.keys if found else {}

    def add(self, bucket: str, key: str, by: int) -> None:
        counts = self._writable(bucket)
        counts[key] = counts.get(key, 0) + by
        if not counts[key]:
            del counts[key]
        if not counts:
            del self._buckets[bucket]


class SortedKeys:
    """A set of keys sorted by an associated number, and then by key.

    The keys are stored in immutable blocks that forks share. A fork costs the number of blocks, and a change the length of one
    block.
    """

    __slots__ = ("_blocks",)

    BLOCK = 64
    """Target number of keys per block of the sorted set. Blocks split above twice this size, and neighbours merge when they fit
    into one.
    """

    _SORTS_AT = 32
    """Cost of repositioning one key in the sorted set, as the number of keys that could be sorted in that time. It decides when
    re-sorting the whole set is cheaper.
    """

    def __init__(self) -> None:
        self._blocks: list[tuple[Position, ...]] = []

    def fork(self) -> SortedKeys:
        other = SortedKeys()
        other._blocks = self._blocks.copy()
        return other

    def __iter__(self) -> Iterator[Position]:
        for block in self._blocks:
            yield from block

    def add(self, number: int, key: str) -> None:
        """Insert `key` with the given number, unless it is already present."""
        one, at = (number, key), self._block_of((number, key))
        block = self._blocks[at] if self._blocks else ()
        offset = bisect_left(block, one)
        if block[offset : offset + 1] == (one,):
            return
        block = (*block[:offset], one, *block[offset:])
        half = len(block) // 2
        self._blocks[at : at + 1] = (block[:half], block[half:]) if len(block) > 2 * self.BLOCK else (block,)

    def discard(self, number: int, key: str) -> bool:
        """Remove `key`. Return True if it was present with this number."""
        if not self._blocks:
            return False
        one, at = (number, key), self._block_of((number, key))
        block = self._blocks[at]
        offset = bisect_left(block, one)
        if block[offset : offset + 1] != (one,):
            return False
        rest = (*block[:offset], *block[offset + 1 :])
        first, last = at, at + 1
        if at and len(self._blocks[at - 1]) + len(rest) <= self.BLOCK:
            first, rest = at - 1, self._blocks[at - 1] + rest
        elif last < len(self._blocks) and len(rest) + len(self._blocks[last]) <= self.BLOCK:
            rest, last = rest + self._blocks[last], last + 1
        self._blocks[first:last] = [rest] if rest else []
        return True

    def renumber(self, moves: Collection[tuple[int, int, str]]) -> None:
        """Change the sort numbers of keys in the sorted set, given as (old number, new number, key). Absent keys are
        ignored.
        """
        if len(moves) * self._SORTS_AT < sum(map(len, self._blocks)):
            for before, after, key in moves:
                if self.discard(before, key):
                    self.add(after, key)
            return
        moved = {(before, key): (after, key) for before, after, key in moves}
        ordered = sorted(moved.get(one, one) for one in self)
        self._blocks = list(batched(ordered, self.BLOCK))

    def _block_of(self, one: Position) -> int:
        """Return the index of the block of the sorted set in which the element `one` belongs: the first that does not end
        before it, or else the last.
        """
        at = bisect_left(self._blocks, one, key=lambda block: block[-1])
        return min(at, max(len(self._blocks) - 1, 0))
