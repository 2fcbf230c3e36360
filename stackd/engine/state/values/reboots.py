"""The progress of `stackd node reboot` on one node."""

from __future__ import annotations

import enum

from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.values.nodes import Availability


class RebootStage(enum.StrEnum):
    """A reboot passes the first four in order. It is abandoned if a user sets the node's availability before it is back."""

    PREPARING = "preparing"
    REBOOTING = "rebooting"
    RETURNING = "returning"
    FINISHED = "finished"
    ABANDONED = "abandoned"

    @property
    def is_under_way(self) -> bool:
        return self not in (RebootStage.FINISHED, RebootStage.ABANDONED)


class Reboot(Record):
    """The latest reboot of a node, which has entered its `stage` at `at`."""

    stage: RebootStage
    at: Instant
    availability: Availability
    """The availability that the node had before, and gets back."""
    boot: str
    """The kernel's boot ID before the reboot."""
    command_digest: str = ""
    """A digest of the command that runs before the reboot. Its text isn't stored, because it may contain a password."""
    short_services: tuple[tuple[str, int], ...] = ()
    """The services that weren't whole before, by name, with their running tasks. A resumed reboot expects no more of them."""
