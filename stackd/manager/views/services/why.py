"""The view for `stackd why`: why tasks are pending, and the history of each slot. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

import msgspec

from stackd.api.control.why import StepView, WaitingView, WhyView
from stackd.api.views import rfc3339
from stackd.base.time import Instant
from stackd.engine.slots.canary_state import describe_verdict
from stackd.engine.slots.health import PROGRESSING, explain_task, service_condition
from stackd.engine.slots.slots import is_live, slots_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.state.dirty import GLOBAL_MODES, slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View
from stackd.manager.core.canary_counts import CanaryCounts
from stackd.manager.core.lookup import node_name
from stackd.manager.views.releases.canaries import canary_progress
from stackd.manager.views.releases.revisions import change_position, revision_label
from stackd.manager.views.replica_counts import describe_task_counts
from stackd.manager.views.services.auto_restores import auto_restore_problems
from stackd.manager.views.services.health import reported_health
from stackd.manager.views.services.needed_stacks import needed_stack_warnings
from stackd.manager.views.services.oom_kills import oom_kill_problems
from stackd.manager.views.services.placement import easiest_fix, verdict_view, verdicts_on
from stackd.manager.views.services.ports import port_problems
from stackd.manager.views.services.problems import service_problem
from stackd.manager.views.services.tasks import task_name

WAITING_SHOWN = 5
"""Maximum number of groups of pending tasks that `stackd why` explains. Tasks that are pending for the same reason form one
group, and usually there is only one.
"""

STEPS_SHOWN = 30


def why_view(
    view: View, service: Service, task: Task | None = None, now: Instant | None = None, canaries: CanaryCounts | None = None
) -> WhyView:
    """Return the output of `stackd why`: the health of a service, why its tasks are pending, and its recent task history. With
    `task`, cover only that task's slot.
    """
    trouble = service_condition(view, service)
    health, message = reported_health(view, service, trouble)
    slots = slots_of(view, service, None if task is None else {slot_key(task)}).values()
    name = service.name if task is None else task_name(view, service.name, task)
    if task is not None:
        sentence = f"{name}: {explain_task(view, task)}"
    elif trouble is None:
        sentence = f"{name}: {message}" if message else f"{name} has converged: {describe_task_counts(view, service)}"
        if (rollout := view.rollouts.get(service.id)) is not None and rollout.canary is not None:
            sentence += f"; {describe_verdict(rollout.canary)}"
    elif health == PROGRESSING and (progress := canary_progress(view, service, canaries or CanaryCounts(), now or view.now)):
        sentence = f"{name}: {progress}"
    else:
        sentence = trouble.message if trouble.what.startswith(f"{service.name}.") else f"{name}: {trouble.message}"
    steps = sorted(
        (step for slot in slots for step in _collapse_repeats(_steps(view, service, slot.tasks))),
        key=lambda step: step.at or "",
    )
    return WhyView(
        name=name,
        service=service.name,
        health=health,
        sentence=sentence,
        problem=service_problem(view, service, trouble, now),
        warnings=(
            *needed_stack_warnings(view, service.stack),
            *port_problems(view, [service], now or view.now),
            *(one for one in oom_kill_problems(view, now or view.now) if one.subject == service.name),
            *(one for one in auto_restore_problems(view, now or view.now) if one.subject == service.name),
        ),
        waiting=tuple(_waiting(view, service, [one for slot in slots for one in slot.live], is_whole=task is None)),
        steps=tuple(reversed(steps[-STEPS_SHOWN:])),
    )


def _waiting(view: View, service: Service, live: Iterable[Task], *, is_whole: bool) -> Iterator[WaitingView]:
    alike: dict[tuple[str, str, str], list[Task]] = {}
    for task in live:
        status = view.status_of(task.id)
        if status.state is TaskState.PENDING:
            alike.setdefault((task.spec, task.node_id, status.error), []).append(task)
    for tasks in list(alike.values())[:WAITING_SHOWN]:
        status = view.status_of(tasks[0].id)
        verdicts = verdicts_on(view, service, tasks[0]) if status.reason.startswith("schedule.") else ()
        yield WaitingView(
            task=task_name(view, service.name, tasks[0]),
            why=status.error or status.message,
            since=rfc3339(status.at),
            nodes=tuple(map(verdict_view, verdicts)),
            nearest=easiest_fix(verdicts),
            more=len(tasks) - 1,
        )
    if is_whole and service.settings.mode in GLOBAL_MODES and not service.removing:
        yield from _unsuitable_nodes(view, service)


def _unsuitable_nodes(view: View, service: Service) -> Iterator[WaitingView]:
    """Yield one `stackd why` item that lists the nodes on which a global service has no task because they do not meet its
    requirements, if there are any.
    """
    there = {node_name(view, task.node_id) for task in view.tasks_of_service(service.id) if is_live(task)}
    verdicts = [one for one in verdicts_on(view, service) if one.reasons and one.node not in there]
    if verdicts:
        yield WaitingView(
            task=service.name,
            why="these nodes do not meet the global service's requirements",
            since=None,
            nodes=tuple(map(verdict_view, verdicts)),
            nearest=easiest_fix(verdicts),
        )


def _steps(view: View, service: Service, tasks: Sequence[Task]) -> Iterator[StepView]:
    """Yield the events of one replica slot (started, restarted, replaced, moved and so on), oldest first. `tasks` are the
    slot's tasks in creation order.
    """
    for canary in (task for task in tasks if task.is_canary):  # a canary replaces nothing
        yield _creation_step(view, service, canary, None)
        yield from _stop_step(view, service, canary)
    tasks = [task for task in tasks if not task.is_canary]
    if tasks:
        yield _creation_step(view, service, tasks[0], None)
    earlier: set[str] = set()
    for before, task in pairwise(tasks):
        step = _creation_step(view, service, task, before)
        yield msgspec.structs.replace(step, step="rolled back") if task.spec != before.spec and task.spec in earlier else step
        earlier.add(before.spec)
    if tasks:
        yield from _stop_step(view, service, tasks[-1])


def _stop_step(view: View, service: Service, last: Task) -> Iterator[StepView]:
    if not is_live(last):
        at = rfc3339(view.status_of(last.id).at)
        yield StepView(
            at=at,
            task=task_name(view, service.name, last),
            step="stopped",
            why=last.why_stopped,
            node=node_name(view, last.node_id),
        )


def _collapse_repeats(steps: Iterable[StepView]) -> list[StepView]:
    """Collapse consecutive identical events in a replica's history into one, with a count and the time of the last."""
    found: list[StepView] = []
    for step in steps:
        last = found[-1] if found else None
        if last is not None and (last.step, last.node, last.why, last.before) == (step.step, step.node, step.why, step.before):
            found[-1] = msgspec.structs.replace(step, times=last.times + 1)
        else:
            found.append(step)
    return found


def _creation_step(view: View, service: Service, task: Task, before: Task | None) -> StepView:
    file, line = change_position(view, task.revision, service.name)
    ended = view.status_of(before.id) if before is not None else None
    has_failed = ended is not None and ended.state in (TaskState.FAILED, TaskState.REJECTED)
    is_changed = before is None or before.spec != task.spec
    return StepView(
        at=rfc3339(task.created_at),
        task=task_name(view, service.name, task),
        step=_step(view, task, before),
        why=task.why_made,
        node=node_name(view, task.node_id),
        before=node_name(view, before.node_id) if before is not None else "",
        ended=(ended.error or ended.message) if ended is not None and is_terminal(ended.state) and has_failed else "",
        last_lines=ended.last_lines if ended is not None and has_failed else (),
        revision=revision_label(view, task.revision) if is_changed else "",
        file=file if is_changed else "",
        line=line if is_changed else 0,
    )


def _step(view: View, task: Task, before: Task | None) -> str:
    if task.is_canary:
        return "started as a canary"
    if before is None:
        if task.failures:
            return "restarted"
        return "started" if has_run(view.status_of(task.id)) else "created"
    if before.spec != task.spec:
        return "replaced"
    return "moved" if task.node_id and before.node_id and task.node_id != before.node_id else "restarted"
