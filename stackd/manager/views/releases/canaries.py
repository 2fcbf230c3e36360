"""API representations of canary rollouts: their progress, and whether they wait for a user to continue or abort. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.api.views import CanaryView, ProblemView, rfc3339
from stackd.base.time import SECOND, Instant
from stackd.engine.slots.canary_state import canary_tasks, describe_verdict, unfinished_canary
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.lookups import has_ingress_node, routes_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Rollout
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View
from stackd.ingress.desired_state import CANARY_HEADER
from stackd.manager.core.canary_counts import CanaryCounts
from stackd.manager.ingress.canary_verdict import describe_counts
from stackd.manager.views.hints import rollback_command, rolls_back_stack
from stackd.manager.views.releases.revisions import revision_label

CANARY = "canary"
"""Problem kind for a canary rollout that waits for a user to continue or abort it."""


def canary_view(view: View, service: Service, rollout: Rollout, counts: CanaryCounts) -> CanaryView | None:
    canary = rollout.canary
    if canary is None:
        return None
    new, old = counts.of(rollout).total
    return CanaryView(
        phase=canary.phase.value,
        tasks=tuple(task.id for task in canary_tasks(view, service)),
        until=rfc3339(canary.until),
        verdict=canary.verdict.value if canary.verdict is not None else "",
        result=describe_verdict(canary),
        requests=new.requests,
        errors=new.errors,
        old_requests=old.requests,
        old_errors=old.errors,
    )


def canary_progress(view: View, service: Service, counts: CanaryCounts, now: Instant) -> str:
    """Describe the progress of a service's canary with its current request counts, or return "" unless it runs."""
    canary, rollout, settings = unfinished_canary(view, service), view.rollouts.get(service.id), service.settings.canary
    if canary is None or rollout is None or settings is None:
        return ""
    requests = (
        describe_counts(counts.of(rollout).total) if _is_routed(view, service) else "no route, so no requests are counted"
    )
    if canary.phase is CanaryPhase.OBSERVING:
        elapsed = settings.time_ns - min(max(canary.until - now, 0), settings.time_ns)
        return f"canary {_clock(elapsed)} of {_clock(settings.time_ns)}; {requests}"
    return f"canary is waiting for a decision; {requests}" if canary.phase is CanaryPhase.WAITING else ""


def canary_problem(view: View, service: Service) -> ProblemView | None:
    """Return a problem for `stackd status` if the service's canary waits for a user to continue or abort the update."""
    canary = unfinished_canary(view, service)
    if canary is None or canary.phase is not CanaryPhase.WAITING:
        return None
    trial = f"send the header `{CANARY_HEADER}: 1` to reach only the canary; " if _is_routed(view, service) else ""
    return ProblemView(
        level="act",
        kind=CANARY,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(canary.until),
        what=f"the canary of {service.name} is waiting for a decision",
        why=describe_verdict(canary),
        next=f"{trial}run `stackd service resume {service.name}` to continue, or `{rollback_command(view, service)}` to abort",
        rolls_back_stack=rolls_back_stack(view, service),
        revision=revision_label(view, service.revision),
        effect="the old tasks keep running",
        source=source_of(view, service.stack),
    )


def describe_planned_canary(view: View, service: Service, created: Iterable[Task]) -> str:
    """Describe the canary that a planned update begins with, given the tasks that it creates, or return "" if it has none."""
    settings, tasks = service.settings.canary, sum(task.is_canary for task in created)
    if settings is None or not tasks:
        return ""
    beside = f"{tasks} new task{' runs' if tasks == 1 else 's run'} beside the old ones for {_clock(settings.time_ns)}"
    then = f", then the update waits for `stackd service resume {service.name}`" if settings.waits else ""
    return f"{beside}{then}{'' if _is_routed(view, service) else '; without a route, only a crash can stop it'}"


def _is_routed(view: View, service: Service) -> bool:
    return has_ingress_node(view) and bool(routes_of(view, service))


def _clock(nanoseconds: int) -> str:
    """Format a duration as 0:48, 2:00 or 1:30:00."""
    minutes, seconds = divmod(nanoseconds // SECOND, 60)
    return f"{minutes}:{seconds:02}" if minutes < 60 else f"{minutes // 60}:{minutes % 60:02}:{seconds:02}"
