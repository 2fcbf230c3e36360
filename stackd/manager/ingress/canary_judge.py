"""The leader's control loop that decides whether each canary has passed or failed, from the request counts that the ingress
proxies report.
"""

from __future__ import annotations

from stackd.engine.admit.inputs import JudgeCanary
from stackd.engine.slots.canary_state import canary_tasks, running_canaries
from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import has_ingress_node, routes_of
from stackd.engine.state.status import Rollout
from stackd.engine.state.values.canary import Canary, CanaryPhase, CanaryVerdict
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.ingress.canary_verdict import judge
from stackd.util.retry import wait_event

CHECK_SECONDS = 0.5
"""Interval at which a canary without requests is checked for the end of its time."""


class CanaryJudge:
    """Decides whether each canary has passed: it fails as soon as its error rate is clearly higher than that of the old tasks,
    and is otherwise judged at the end of its observation period.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._counts = writer.ingress_activity.canaries
        self.controller = Controller("canaries", self._follow, (Rollout,))

    async def _follow(self) -> None:
        """Evaluate the running canaries each time that a node reports request counts, until no canary is running."""
        while True:
            self._counts.changed.clear()
            running = list(running_canaries(self._writer.view))
            self._counts.retain(service.id for service, _, _ in running)
            if not running:
                return
            verdicts = []
            for service, rollout, canary in running:
                with self.controller.isolated(f"judge the canary of service {service.name}", service.name):
                    if (verdict := self._verdict(service, rollout, canary)) is not None:
                        verdicts.append(verdict)
            if verdicts:
                await self._writer.submit_all(verdicts)
            await wait_event(self._counts.changed, CHECK_SECONDS)

    def _verdict(self, service: Service, rollout: Rollout, canary: Canary) -> JudgeCanary | None:
        view = self._writer.view
        is_due = canary.phase is not CanaryPhase.STARTING and self._writer.deadline_time() >= canary.until
        old_tasks = view.ledger.running.count(service.id) - len(canary_tasks(view, service))
        found = judge(self._counts.of(rollout), old_tasks=old_tasks, is_due=is_due)
        if found is None or (canary.phase is CanaryPhase.WAITING and found[0] is not CanaryVerdict.FAILED):
            return None
        verdict, result = found
        if verdict is CanaryVerdict.UNJUDGED and not (has_ingress_node(view) and routes_of(view, service)):
            result = "no entry (ingress) node has a route to the service, so no requests were counted"
        return JudgeCanary(service_id=service.id, generation=rollout.generation, verdict=verdict, result=result)
