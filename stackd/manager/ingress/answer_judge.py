"""The leader's control loop that holds, and then fails, an update whose new version answers its visitors with 5xx.

It reads only what the proxies report anyway. An update without such errors never waits for it.
"""

from __future__ import annotations

import asyncio

from stackd.base.time import Instant
from stackd.engine.admit.inputs import JudgeAnswers
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.update.failing_answers import answers_fail_at, awaits_verdict
from stackd.manager.core.controller import Controller
from stackd.manager.core.ingress_activity import HISTORY_NS
from stackd.manager.core.writer import Writer
from stackd.manager.ingress.answer_verdict import are_failing, are_working, describe_answers, latest_answers
from stackd.manager.ingress.canary_verdict import MIN_REQUESTS

CHECK_SECONDS = 0.5
"""Interval at which an update that is held is judged again."""

_LEVEL = 14
"""The feature level from which a rollout can store that it is held."""


class AnswerJudge:
    """Tells the engine when the errors of an update begin, end, or have lasted too long."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._counts = writer.ingress_activity.answers
        self.controller = Controller("answers", self._follow)
        self._counts.on_update = self.controller.wake

    async def _follow(self) -> None:
        """Judge the unfinished updates, and go on for as long as one is held."""
        while self._writer.view.feature_level >= _LEVEL:
            if verdicts := self._verdicts():
                await self._writer.submit_all(verdicts)
            rollouts = self._writer.view.rollouts.values()
            if not any(rollout.failing_answers and rollout.state is RolloutState.UPDATING for rollout in rollouts):
                return
            await asyncio.sleep(CHECK_SECONDS)

    def _verdicts(self) -> list[JudgeAnswers]:
        view = self._writer.view
        verdicts = []
        for rollout in view.rollouts.values():
            if awaits_verdict(rollout) and (service := view.services.get(rollout.service_id)) is not None:
                with self.controller.isolated(f"judge the answers of service {service.name}", service.name):
                    if (verdict := self._verdict(service, rollout)) is not None:
                        verdicts.append(verdict)
        return verdicts

    def _verdict(self, service: Service, rollout: Rollout) -> JudgeAnswers | None:
        """Return what has changed for one update, or None."""
        release = JudgeAnswers(service_id=service.id, generation=rollout.generation) if rollout.failing_answers else None
        new = latest_answers(self._counts.of_version(service.id, rollout.target), rollout.started_at)
        if rollout.state is RolloutState.PAUSED:
            return release if are_working(new) else None
        old = latest_answers(self._counts.of_other_versions(service.id, rollout.target), rollout.started_at - HISTORY_NS)
        if not (are_failing(new) and are_working(old)):
            return release

        now = self._writer.deadline_time()
        since = rollout.failing_since or now
        due = answers_fail_at(self._writer.view, service, since)
        if due is None or not _are_recent(new.at, now, allowed_ns=due - since):
            return release
        if now >= due and new.requests < MIN_REQUESTS:
            return release
        if rollout.failing_answers and now < due:
            return None
        errors = describe_answers(new, old)
        return JudgeAnswers(service_id=service.id, generation=rollout.generation, errors=errors, is_final=now >= due)


def _are_recent(last_answer_at: Instant, now: Instant, *, allowed_ns: int) -> bool:
    """Return False once no visitor has come for half of the allowed time. The program may only have been loading."""
    return now - last_answer_at <= allowed_ns // 2
