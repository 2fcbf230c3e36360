"""Follows `needs` from a stack's problems to the outage of a stack that it needs. No I/O."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from datetime import datetime

from msgspec.structs import replace

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.api.views.problems import OUTAGE_PREFIX
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.slots.health import ConditionKind
from stackd.engine.slots.slots import is_live
from stackd.engine.state.releases.stack_needs import all_dependent_stacks, needed_services
from stackd.engine.state.view import View
from stackd.manager.views.needed_outages import is_down, needed_stack_down
from stackd.manager.views.routes.traffic import SERVER_ERRORS
from stackd.manager.views.services.failures import SERVICE_FAILURES

NOTICED_EARLIER_NS = 2 * MINUTE
"""Time by which an application may notice an outage before stackd does, as when a node falls silent."""

NOTICED_LATER_NS = 15 * MINUTE
"""Time after the start of an outage until which new problems count as its effects. A sidecar can be down for weeks."""

RECOVERY_NS = 2 * MINUTE
"""Time that an application gets to recover once a service of a needed stack is back, before it has an alert of its own."""

_EFFECTS = (ConditionKind.FAILING, ConditionKind.READY, ConditionKind.UNDERWAY, "unavailable", SERVER_ERRORS)


def link_needed_stacks(view: View, problems: Sequence[ProblemView], now: Instant) -> list[ProblemView]:
    """Return the same problems, with those of dependent stacks as consequences of the outage of a stack that they need."""
    if not problems or not any(stack.needs for stack in view.stacks.values()):
        return list(problems)
    linked: dict[ProblemView, ProblemView] = {}
    outages = [problem for problem in problems if _is_outage(view, problem)]
    affected = {problem.stack: all_dependent_stacks(view, problem.stack) for problem in outages}
    # A stack that others of these need has more dependents than they do, so it comes first.
    for main in sorted(outages, key=lambda problem: (-len(affected[problem.stack]), problem.since or "", problem.subject)):
        stacks = affected[main.stack]
        if main in linked or not stacks:
            continue
        failure = main.failure or f"{OUTAGE_PREFIX}{zlib.crc32(main.stack.encode()):08x}"
        effect = "; ".join(filter(None, (main.effect, f"stacks that need {main.stack}: {', '.join(stacks)}")))
        linked[main] = replace(main, failure=failure, effect=effect)
        for problem in problems:
            is_related = (
                problem.kind in _EFFECTS if problem.stack in stacks else problem.stack == main.stack and problem in outages
            )
            delay = _began_at(problem, now) - _began_at(main, now)
            if is_related and not problem.failure and -NOTICED_EARLIER_NS <= delay <= NOTICED_LATER_NS:
                linked.setdefault(problem, replace(problem, failure=failure, is_consequence=True))
    down = {stack: needed_stack_down(view, stack) for stack in {problem.stack for problem in problems}}
    described = (linked.get(problem) or _with_time_to_recover(view, problem, now) for problem in problems)
    return [replace(problem, needed_stack_down=down[problem.stack]) for problem in described]


def _is_outage(view: View, problem: ProblemView) -> bool:
    if problem.kind not in SERVICE_FAILURES or problem.kind == "rolled-back" or problem.expected or not problem.since:
        return False
    service = view.service_named(problem.subject)
    return service is not None and not service.iteration and is_down(view, service)


def _began_at(problem: ProblemView, now: Instant) -> int:
    return int(datetime.fromisoformat(problem.since).timestamp() * SECOND) if problem.since else now


def _with_time_to_recover(view: View, problem: ProblemView, now: Instant) -> ProblemView:
    """Keep a problem from being notified just after a needed service has come back, because restarts back off."""
    if problem.kind not in _EFFECTS or problem.failure or problem.level != ACT:
        return problem
    for service in needed_services(view, problem.stack):
        tasks = [task for task in view.tasks_of_service(service.id) if is_live(task)]
        back_at = min((view.status_of(task.id).running_at for task in tasks), default=Instant(0))
        began_before = not problem.since or _began_at(problem, now) <= back_at
        if began_before and now - back_at < RECOVERY_NS:
            effect = f"it may recover by itself, as its stack needs {service.stack}, which has just come back"
            return replace(problem, expected=True, effect="; ".join(filter(None, (problem.effect, effect))))
    return problem


def needed_stack_warnings(view: View, stack: str) -> Iterator[ProblemView]:
    """Yield a warning for each stack that a stack needs, and in which a service is stopped or has no working task."""
    down = (service.stack for service in needed_services(view, stack) if service.stop is not None or is_down(view, service))
    for name in dict.fromkeys(down):
        what = f"{stack} needs {name}, where a service is down"
        yield ProblemView(
            level=KNOW, kind="needed-stack", subject=stack, stack=stack, what=what, next=f"run `stackd why {name}`"
        )
