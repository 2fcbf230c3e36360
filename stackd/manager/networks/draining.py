"""Tasks that are to stop, and don't hear of it yet: first every node that may send them connections has to know better.

`audience` has the order of events. The wait is bounded: a node that doesn't answer keeps no task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from stackd.base.ids import TaskId
from stackd.base.latest import Latest

PATIENCE_SECONDS = 15.0
"""Nodes confirm within some ten milliseconds; a daemon that is started anew takes seconds on a busy host. One that takes longer
than this is about to be down."""


class Withdrawals:
    """Those of one leader."""

    def __init__(self, settled: Callable[[], float], release: Callable[[TaskId], None], give_up: Callable[[int], None]) -> None:
        """`settled` is the entry up to which all nodes have confirmed; `release` is called for a task that may stop now.
        `give_up` has nobody wait any more for nodes that haven't confirmed an entry in time."""
        self._settled = settled
        self._release = release
        self._give_up = give_up
        self._held: dict[TaskId, int] = {}
        self._told_at: dict[int, float] = {}
        self._took = Latest()

    def __contains__(self, task_id: object, /) -> bool:
        """Whether the task's node is to keep it running for now."""
        return task_id in self._held

    def hold(self, tasks: Iterable[TaskId], index: int) -> None:
        """The entry `index` says that these tasks are to stop."""
        held = [task for task in tasks if task not in self._held]
        if not held or self._settled() >= index:
            return
        self._held.update(dict.fromkeys(held, index))
        asyncio.get_running_loop().call_later(PATIENCE_SECONDS, self._lose_patience, held, index)

    def note(self, index: int) -> None:
        """The entry `index` has changed where connections go: see how long that takes. While a node is out of touch that would
        say how long it is away."""
        if 0 <= self._settled() < index:
            self._told_at[index] = asyncio.get_running_loop().time()

    def seconds(self, share: float) -> float:
        """Within which time this share of the last changes was in the kernel of all nodes."""
        return self._took.within(share)

    def look(self) -> None:
        """A node has confirmed something, or is gone."""
        if self._held or self._told_at:
            settled, now = self._settled(), asyncio.get_running_loop().time()
            for index in [index for index in self._told_at if index <= settled]:
                self._took.note(now - self._told_at.pop(index))
            self._let_go([task for task, index in self._held.items() if index <= settled])

    def _lose_patience(self, tasks: Iterable[TaskId], index: int) -> None:
        if any(task in self._held for task in tasks):
            self._give_up(index)
            self.look()

    def _let_go(self, tasks: Iterable[TaskId]) -> None:
        for task in tasks:
            if self._held.pop(task, None) is not None:
                self._release(task)
