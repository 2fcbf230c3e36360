"""Results of a Raft node: handles (tickets) for individual requests, and the batched output of its processing ticks."""

from __future__ import annotations

from dataclasses import dataclass, field

from stackd.base.errors import StackdError
from stackd.raft.consensus import InstalledSnapshot, Leadership
from stackd.raft.entry import Entry


class Ticket:
    """A handle for the result of a request to a Raft node, such as a proposal or read. Like a future, it is done once the node
    sets either the resulting log `index` or an `error`.
    """

    __slots__ = ("error", "index")

    def __init__(self) -> None:
        self.index: int | None = None
        self.error: StackdError | None = None

    @property
    def is_done(self) -> bool:
        return self.index is not None or self.error is not None


@dataclass(slots=True)
class NodeOutput:
    """A batch of results that a Raft node passes to the rest of the daemon: committed entries, leadership changes and completed
    requests, each in order.
    """

    items: list[Entry | InstalledSnapshot] = field(default_factory=list)
    """Committed entries and installed snapshots, each reported once."""
    roles: list[Leadership] = field(default_factory=list)
    """Changes in this node's Raft leadership. Becoming leader is reported only after all entries up to the new term's no-op
    entry have been delivered.
    """
    done: list[Ticket] = field(default_factory=list)
