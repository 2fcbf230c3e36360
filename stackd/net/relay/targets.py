"""Selection of the task to which the userspace proxy forwards each new client of a published port."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.net.relay.loop import Target


class RoundRobinTargets:
    """Round-robin selection among the tasks that accept new clients on a published port (`open`).

    `closing` tasks are about to stop, and keep their existing clients. They get new ones only if those were already queued when
    the last open task closed.
    """

    def __init__(self, open: Sequence[Target] = (), closing: Sequence[Target] = ()) -> None:
        self._next = 0
        self.replace(open, closing)

    def replace(self, open: Sequence[Target], closing: Sequence[Target]) -> None:
        """Replace the tasks that a port forwards to: the `open` ones get new clients, and the `closing` ones only keep
        theirs.
        """
        self.open, self._closing = tuple(open), tuple(closing)

    def __contains__(self, target: object) -> bool:
        return target in self.open or target in self._closing

    def choose(self) -> Target | None:
        """Return the address and port of the task that gets the next client, in round-robin order, or None if there is no
        task.
        """
        candidates = self.open or self._closing
        if not candidates:
            return None
        self._next = (self._next + 1) % len(candidates)
        return candidates[self._next]
