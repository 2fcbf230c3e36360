"""Recognizes the crash loops of programs that outlive their monitor period, and so seem to work between two crashes."""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.time import MINUTE, Duration, Instant, after
from stackd.engine.slots.readiness import consecutive_failures, is_running_and_healthy, is_stable, ready_at
from stackd.engine.slots.restart_attempts import failure_count
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, slots_of
from stackd.engine.state.dirty import stability_wakeup_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.restart_rules import SHORT_RUN
from stackd.engine.state.view import View

CRASHES_IN_A_LOOP = 2
"""Number of crashes in a row that are no accident."""

LONG_RUN = Duration(10 * MINUTE)
"""A task that has run for this long is no part of a loop, as in Kubernetes."""


class CrashLoop(NamedTuple):
    """A replica that keeps crashing. `running` is the task that hasn't yet, and `crashed` the last that has, if it is kept."""

    running: Task
    crashed: Task | None


def find_crash_loop(view: View, service: Service) -> CrashLoop | None:
    """Return a replica that has crashed repeatedly, and whose running task hasn't clearly outlived those before it."""
    if service.iteration or not any(task.failures >= CRASHES_IN_A_LOOP for task in view.each_task_of_service(service.id)):
        return None
    for slot in slots_of(view, service).values():
        for task in slot.live:
            if not view.has_passed(_loop_end(view, slot, task)):
                crashed = consecutive_failures(view, slot, task)
                return CrashLoop(task, crashed[-1] if crashed else None)
    return None


def schedule_crash_loop_check(slots: SlotSet) -> None:
    """Set a timer for the end of each crash loop. It writes a log entry, because readers know only the last one's time."""
    if slots.service.iteration:
        return
    for slot in slots:
        for task in slot.live:
            if task.failures:
                slots.draft.wake(_loop_end(slots.draft, slot, task), stability_wakeup_key(slots.service.id))


def _loop_end(view: View, slot: Slot, task: Task) -> Instant:
    """Return when a running task will have lasted twice as long as the last crashed ones, or 0 if it follows no loop."""
    if task.failures < CRASHES_IN_A_LOOP or not is_running_and_healthy(view, task):
        return Instant(0)
    crashed = consecutive_failures(view, slot, task)[-CRASHES_IN_A_LOOP:]
    if len(crashed) < CRASHES_IN_A_LOOP:
        is_history_cut = len(slot.tasks) <= CRASHES_IN_A_LOOP
        if is_history_cut and task.short_runs >= CRASHES_IN_A_LOOP:
            return after(ready_at(view, task), SHORT_RUN)
        return Instant(0)
    if any(view.status_of(earlier.id).at > ready_at(view, task) for earlier in crashed):
        return Instant(0)  # it was replaced because its node was lost, and that node has now reported its end
    longest = max(_run_time(view, earlier) for earlier in crashed)
    if longest >= LONG_RUN:
        return Instant(0)
    return after(ready_at(view, task), Duration(min(2 * longest, LONG_RUN)))


def _run_time(view: View, ended: Task) -> Duration:
    status = view.status_of(ended.id)
    if not status.running_at:
        return Duration(0)
    return Duration(status.at - status.running_at)


def has_only_crashed(view: View, service: Service) -> bool:
    """Return True if every replica has been in a crash loop ever since the service got its version.

    A version that fails later, perhaps because its database is gone, has worked.
    """
    if service.has_worked or service.iteration:
        return False
    live = (task for task in view.each_task_of_service(service.id) if is_live(task) and task.spec == service.spec)
    if any(task.node_id and not task.failures for task in live):
        return False
    slots = [slot for slot in slots_of(view, service).values() if slot.latest.failures]
    return bool(slots) and all(_has_only_crashed_in(view, service, slot) for slot in slots)


def _has_only_crashed_in(view: View, service: Service, slot: Slot) -> bool:
    task = slot.latest
    if failure_count(view, service, task) < CRASHES_IN_A_LOOP or is_stable(view, service, slot, task):
        return False
    has_never_lasted = task.short_runs >= task.failures
    has_crashed_from_the_start = task.failing_since <= after(_rolled_out_at(view, service), SHORT_RUN)
    return has_never_lasted and has_crashed_from_the_start


def _rolled_out_at(view: View, service: Service) -> Instant:
    rollout = view.rollouts.get(service.id)
    if rollout is None:
        return service.created_at
    return rollout.completed_at or rollout.progress_at
