"""The leader's requests to reconcile services."""

from __future__ import annotations

from stackd.base.ids import ServiceId
from stackd.base.records import Record


class Wake(Record):
    """Request to reconcile services again: completely if `whole`, otherwise only the slots that wait for a deadline.

    The services in `unfilled` only need the rest of their tasks created or scheduled, which the previous step left undone.
    """

    services: tuple[ServiceId, ...]
    whole: bool = True
    unfilled: tuple[ServiceId, ...] = ()


class FullPass(Record):
    """Request to reconcile all services. It is the first request that a newly elected leader gives the engine."""

    cluster_id: str = ""
    recoveries: int = 0
    """The number of times that the quorum was recovered by force, or the state restored."""
