"""Results of a Raft node: handles (tickets) for individual requests, and the batched output of its processing ticks."""

from __future__ import annotations

from dataclasses import dataclass, field

from stackd.base.errors import StackdError
from stackd.raft.consensus import InstalledSnapshot, Leadership
from stackd.raft.entry import Entry


class Ticket:
    """A handle for a request to a Raft node. It is done once `index` or `error` is set, and then appears in
    `NodeOutput.done`.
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
    """The results that a Raft node has published, in order."""

    items: list[Entry | InstalledSnapshot] = field(default_factory=list)
    """Committed entries and installed snapshots, each reported once."""
    roles: list[Leadership] = field(default_factory=list)
    """Leadership changes. Becoming leader is reported only after all entries up to the term's no-op are in `items`."""
    done: list[Ticket] = field(default_factory=list)
