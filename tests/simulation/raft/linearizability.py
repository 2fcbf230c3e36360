"""A linearizability checker for reads and writes, using the search of Wing and Gong (1993) with Lowe's memoization.

A history is linearizable if its operations have a total order that is valid for a single register and respects real time. Keys
are independent, so each is checked separately. A write with an unknown outcome may take effect at any time after its call, or
never.

The search is exponential in the worst case, so histories should have few concurrent operations per key.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

NEVER = 1 << 62
"""Return time of an operation that never returned."""


@dataclass(frozen=True, slots=True)
class Write:
    """A write of `value` to a register."""

    value: str


@dataclass(frozen=True, slots=True)
class Read:
    """A read that returned `value`. None means that the key had never been written."""

    value: str | None


@dataclass(frozen=True, slots=True)
class Operation:
    """An operation on `key`. `called` and `returned` are unique positions in the global order of calls and returns."""

    key: str
    action: Write | Read
    called: int
    returned: int = NEVER


def why_not_linearizable(history: Iterable[Operation]) -> str | None:
    """Return None if the history is linearizable, or else a description of its shortest non-linearizable prefix."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    for key in sorted(by_key):
        operations = sorted(_that_matter(by_key[key]), key=lambda operation: operation.called)
        if not _has_an_order(operations):
            return f"no order of these operations on {key!r} explains them: {_shortest_bad_part(operations)}"
    return None


def _that_matter(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Yield all operations except unobserved writes with an unknown outcome, which can be assumed never to have happened."""
    seen = {operation.action.value for operation in operations if isinstance(operation.action, Read)}
    for operation in operations:
        if operation.returned != NEVER or operation.action.value in seen:
            yield operation


def _has_an_order(operations: Sequence[Operation]) -> bool:
    """Return True if the operations, sorted by call time, have a linearization.

    The search is depth first. A state is a bitmask of the ordered operations and the register's value.
    """
    must = sum(1 << place for place, operation in enumerate(operations) if operation.returned != NEVER)
    start: tuple[int, str | None] = (0, None)
    to_visit, seen = [start], {start}
    while to_visit:
        ordered, value = to_visit.pop()
        if ordered & must == must:
            return True
        for place in _may_come_next(operations, ordered):
            action = operations[place].action
            if isinstance(action, Read) and action.value != value:
                continue
            after = (ordered | 1 << place, action.value)
            if after not in seen:
                seen.add(after)
                to_visit.append(after)
    return False


def _may_come_next(operations: Sequence[Operation], ordered: int) -> list[int]:
    """Return the indexes of the unordered operations that were called before any other unordered one returned."""
    found = []
    first_return = NEVER
    for place, operation in enumerate(operations):
        if operation.called > first_return:
            break
        if not ordered >> place & 1:
            found.append(place)
            first_return = min(first_return, operation.returned)
    return found


def _shortest_bad_part(operations: Sequence[Operation]) -> str:
    """Describe the last few operations of the shortest prefix that is not linearizable."""
    returns = sorted(operation.returned for operation in operations if operation.returned != NEVER)
    for end in returns:
        part = [
            operation if operation.returned <= end else Operation(operation.key, operation.action, operation.called)
            for operation in operations
            if operation.called < end and (operation.returned <= end or isinstance(operation.action, Write))
        ]
        if not _has_an_order(part):
            return ", ".join(_told(operation) for operation in part[-8:])
    raise ValueError("the operations have an order")


def _told(operation: Operation) -> str:
    verb = "write" if isinstance(operation.action, Write) else "read"
    until = "?" if operation.returned == NEVER else str(operation.returned)
    return f"{verb} {operation.action.value} [{operation.called}-{until}]"
