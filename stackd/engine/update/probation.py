"""The waiting period (probation) of a start-first update: the old task keeps running until the new one has run for a while
without failing (semantics 8).

A program that crashes at startup is briefly running too, so the running state alone is no reason to stop the old task.
"""

from __future__ import annotations

from stackd.base.time import MILLISECOND, Duration, Instant, after
from stackd.engine.slots.health_checks import skips_monitor
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import Slot, is_live, is_running
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View

EARLY_FAILURE_WINDOW = Duration(500 * MILLISECOND)
"""Time within which a broken program usually exits, for example on a missing file, a bad setting or a refused connection. A
rolling update waits this long after each new task starts, unless its `monitor` period is shorter.
"""


def probation_end(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Return the time until which the old task of a slot keeps running beside its running replacement `task`. Return 0 if that
    time has passed, or if `task` isn't a start-first replacement.

    A task must run for the `monitor` period. One that `skips_monitor` has already passed a probe, and
    only waits out EARLY_FAILURE_WINDOW.
    """
    if not task.replaces or len(slot.live) < 2 or not is_live(task) or not is_running(view, task):
        return Instant(0)
    if not any(other.id != task.id and (is_running(view, other) or other.id == task.replaces) for other in slot.live):
        return Instant(0)
    period = update_config_of(service, view.rollouts.get(service.id)).monitor_ns
    if skips_monitor(view, task):
        period = min(period, EARLY_FAILURE_WINDOW)
    end = after(view.status_of(task.id).running_at, period)
    return end if end > view.now else Instant(0)
