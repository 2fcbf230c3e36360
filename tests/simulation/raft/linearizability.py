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
        operations = sorted(_relevant_operations(by_key[key]), key=lambda operation: operation.called)
        if not _is_linearizable(operations):
            return f"no order of these operations on {key!r} explains them: {_describe_failing_prefix(operations)}"
    return None


def _relevant_operations(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Yield all operations except unobserved writes with an unknown outcome, which can be assumed never to have happened."""
    seen = {operation.action.value for operation in operations if isinstance(operation.action, Read)}
    for operation in operations:
        if operation.returned != NEVER or operation.action.value in seen:
            yield operation


def _is_linearizable(operations: Sequence[Operation]) -> bool:
    """Return True if the operations, sorted by call time, have a linearization.

    The search is depth first. A state is a bitmask of the ordered operations and the register's value.
    """
    must = sum(1 << position for position, operation in enumerate(operations) if operation.returned != NEVER)
    start: tuple[int, str | None] = (0, None)
    to_visit, seen = [start], {start}
    while to_visit:
        ordered, value = to_visit.pop()
        if ordered & must == must:
            return True
        for position in _next_candidates(operations, ordered):
            action = operations[position].action
            if isinstance(action, Read) and action.value != value:
                continue
            after = (ordered | 1 << position, action.value)
            if after not in seen:
                seen.add(after)
                to_visit.append(after)
    return False


def _next_candidates(operations: Sequence[Operation], ordered: int) -> list[int]:
    """Return the indexes of the unordered operations that were called before any other unordered one returned."""
    found = []
    first_return = NEVER
    for position, operation in enumerate(operations):
        if operation.called > first_return:
            break
        if not ordered >> position & 1:
            found.append(position)
            first_return = min(first_return, operation.returned)
    return found


def _describe_failing_prefix(operations: Sequence[Operation]) -> str:
    """Describe the last few operations of the shortest prefix that is not linearizable."""
    returns = sorted(operation.returned for operation in operations if operation.returned != NEVER)
    for end in returns:
        part = [
            operation if operation.returned <= end else Operation(operation.key, operation.action, operation.called)
            for operation in operations
            if operation.called < end and (operation.returned <= end or isinstance(operation.action, Write))
        ]
        if not _is_linearizable(part):
            return ", ".join(_describe_operation(operation) for operation in part[-8:])
    raise ValueError("the operations have an order")


def _describe_operation(operation: Operation) -> str:
    verb = "write" if isinstance(operation.action, Write) else "read"
    until = "?" if operation.returned == NEVER else str(operation.returned)
    return f"{verb} {operation.action.value} [{operation.called}-{until}]"
