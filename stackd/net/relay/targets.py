"""The tasks that a relayed port forwards to."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.net.relay.loop import Target


class RoundRobinTargets:
    """Round-robin selection among the `open` tasks of a port.

    `closing` tasks keep their clients. They get new ones only if those were already queued when the last open task closed.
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
        """Return the target for the next client, or None if there is none."""
        candidates = self.open or self._closing
        if not candidates:
            return None
        self._next = (self._next + 1) % len(candidates)
        return candidates[self._next]
