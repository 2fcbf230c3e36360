"""The engine's input for canaries."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.ids import ServiceId
from stackd.base.records import Record
from stackd.engine.state.canary import CanaryVerdict


class JudgeCanary(Record):
    """Report of the leader's verdict on the requests that a canary has answered. `generation` identifies the rollout, and
    `result` gives the counts in words.
    """

    needs_level: ClassVar[int] = 6

    service_id: ServiceId
    generation: int
    verdict: CanaryVerdict
    result: str
