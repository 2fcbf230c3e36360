"""The controller that judges canaries by the requests that the ingress proxies report, and submits its verdicts."""

from __future__ import annotations

from stackd.engine.admit.canary_inputs import JudgeCanary
from stackd.engine.slots.canary_state import canary_tasks, running_canaries
from stackd.engine.state.canary import Canary, CanaryPhase, CanaryVerdict
from stackd.engine.state.model import Service
from stackd.engine.state.routes import has_ingress_node, routes_of
from stackd.engine.state.status import Rollout
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.ingress.canary_verdict import judge
from stackd.util.retry import wait_event

CHECK_SECONDS = 0.5
"""Interval at which a canary without requests is checked for the end of its time."""


class CanaryJudge:
    """Submits a verdict as soon as a canary answers clearly worse than the old tasks, or else when its time is up."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._counts = writer.ingress_activity.canaries
        self.controller = Controller("canaries", self._follow, (Rollout,))

    async def _follow(self) -> None:
        """Judge the running canaries after each report of requests, until there are none."""
        while True:
            self._counts.changed.clear()
            running = list(running_canaries(self._writer.view))
            self._counts.retain(service.id for service, _, _ in running)
            if not running:
                return
            if verdicts := [verdict for one in running if (verdict := self._verdict(*one)) is not None]:
                await self._writer.submit_all(verdicts)
            await wait_event(self._counts.changed, CHECK_SECONDS)

    def _verdict(self, service: Service, rollout: Rollout, canary: Canary) -> JudgeCanary | None:
        view = self._writer.view
        is_due = canary.phase is not CanaryPhase.STARTING and self._writer.now >= canary.until
        old_tasks = view.ledger.running.count(service.id) - len(canary_tasks(view, service))
        found = judge(self._counts.of(rollout), old_tasks=old_tasks, is_due=is_due)
        if found is None or (canary.phase is CanaryPhase.WAITING and found[0] is not CanaryVerdict.FAILED):
            return None
        verdict, result = found
        if verdict is CanaryVerdict.UNJUDGED and not (has_ingress_node(view) and routes_of(view, service)):
            result = "no entry (ingress) node has a route to the service, so no requests were counted"
        return JudgeCanary(service_id=service.id, generation=rollout.generation, verdict=verdict, result=result)
