"""The input that tells the orchestration engine how the new version of an update answers its visitors."""

from __future__ import annotations

from stackd.base.ids import ServiceId
from stackd.base.records import Record


class JudgeAnswers(Record):
    """The leader's verdict on the rollout `generation`. `errors` gives the counts in words, or is "" once the errors are over.
    With `is_final`, they have lasted long enough to fail the update.
    """

    service_id: ServiceId
    generation: int
    errors: str = ""
    is_final: bool = False
