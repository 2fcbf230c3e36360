"""The phase of each replica in a rolling update. It is read from the replica's tasks in every pass, and never stored."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from itertools import islice

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.readiness import is_running_and_healthy, monitor_end, ready_at, takes_over_at
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, accepts_tasks, is_finished, is_live, is_unplaceable, never_started
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.update.fitness import Fitness, fitness_of

PREEMPTION_DELAY_NS = Duration(10 * SECOND)
"""Time that a replica which is down waits for a node before the tasks prepared for other replicas give up their resources. It
is longer than a task takes to stop, so that capacity which is about to be freed is used first.
"""


class Phase(enum.Enum):
    OUTDATED = enum.auto()
    """It waits for its turn. Its new task may be prepared already."""
    STARTING = enum.auto()
    """Its new task may run, but isn't ready. A replica returns here whenever that is so."""
    WATCHED = enum.auto()
    """Its new task is ready, but hasn't taken over yet."""
    UPDATED = enum.auto()
    UNPLACED = enum.auto()
    """Its new task has no node, and the update isn't the reason."""
    ENDED = enum.auto()
    """Its new task has completed, or has failed and the update tolerates that."""


@dataclass(slots=True)
class Replica:
    """A slot with its live tasks: `new` has the desired spec, and `old` are the others, whose best has `fitness`."""

    slot: Slot
    phase: Phase
    new: Task | None
    old: list[Task]
    fitness: Fitness

    @property
    def is_up(self) -> bool:
        """Return True if an old task is worth keeping until the new one is prepared."""
        return self.fitness >= Fitness.DOUBTFUL

    @property
    def has_turn(self) -> bool:
        return self.phase in (Phase.STARTING, Phase.WATCHED)

    @property
    def is_switching(self) -> bool:
        """Return True if the replica has its turn for the first time, and not because of a restart or of scaling."""
        return self.has_turn and self.new is not None and bool(self.new.replaces) and not is_move_replacement(self.new)

    @property
    def prepared(self) -> Task | None:
        """Return the new task if it waits for the updater to start it."""
        return self.new if self.new is not None and self.slot.is_held(self.new) else None


def load_replicas(slots: SlotSet, rollout: Rollout, *, outdated: int, updated: int) -> None:
    """Check every task of a service, and load the replicas that can matter to a pass.

    Those with one stable task and no past trouble are alike, so the first `outdated` and `updated` ones stand for them.
    """
    view, service, wanted = slots.draft, slots.service, slots.wanted
    ready_by = view.now - monitor_end(view, service, Instant(0))
    needed = {*rollout.failed_slots, *(slot.key for slot in slots)}
    stopped, calm = set[SlotKey](), dict[SlotKey, Task]()
    for task in view.tasks_of_service(service.id):
        key = slot_key(task)
        if not is_live(task):
            (needed if view.status_of(task.id).state in SELF_TERMINATED else stopped).add(key)
        elif key in calm or task.failures or not is_running_and_healthy(view, task) or ready_at(view, task) > ready_by:
            needed.add(key)
        else:
            calm[key] = task
    others = sorted(calm.keys() - needed)
    for is_updated, sample in ((False, outdated), (True, updated)):
        alike = (key for key in others if wanted.is_up_to_date(calm[key]) is is_updated)
        needed.update(islice((key for key in alike if accepts_tasks(view, service, wanted.spec, key)), sample))
    slots.include(needed | (stopped - calm.keys()))


def read_replicas(slots: SlotSet) -> list[Replica]:
    """Return the loaded replicas, except empty slots and those of a global service whose node accepts no tasks."""
    view, spec = slots.draft, slots.wanted.spec
    filled = (slot for slot in slots if slot.live or is_finished(view, slot))
    return [read_replica(slots, slot) for slot in filled if accepts_tasks(view, slots.service, spec, slot.key)]


def read_replica(slots: SlotSet, slot: Slot) -> Replica:
    """Return a slot's place in the update, and set a timer if time alone will change it."""
    current = {task.id: task for task in slot.live if slots.wanted.is_up_to_date(task)}
    movers = {task.id for task in current.values() if is_move_replacement(task) and task.replaces in current}
    new = max(current.values(), key=lambda task: (task.desired, slots.draft.status_of(task.id).state), default=None)
    old = [task for task in slot.live if task is not new and task.id not in movers]
    return Replica(slot, _phase(slots, slot, new, has_old=bool(old)), new, old, fitness_of(slots, slot, old))


def _phase(slots: SlotSet, slot: Slot, new: Task | None, *, has_old: bool) -> Phase:
    draft, service = slots.draft, slots.service
    if new is None:
        last = slot.latest
        is_given_up = draft.status_of(last.id).state in SELF_TERMINATED and not may_restart(draft, last)
        return Phase.ENDED if (is_given_up or not has_old) and slots.wanted.is_up_to_date(last) else Phase.OUTDATED
    if has_old and (slot.is_held(new) or not new.replaces):
        return Phase.OUTDATED
    if not has_old and _lacks_node(slots, slot, new):
        return Phase.UNPLACED
    if not new.replaces and _is_end_accepted(slots, slot):
        return Phase.ENDED
    if not is_running_and_healthy(draft, new):
        return Phase.STARTING
    draft.wake(due := takes_over_at(draft, service, slot, new), service.id)
    return Phase.WATCHED if new.replaces or due > draft.now else Phase.UPDATED


def _is_end_accepted(slots: SlotSet, slot: Slot) -> bool:
    """Return True if a replica was restarted after a failure that is already counted, or after its program had completed."""
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is not None and slot.key in rollout.failed_slots:
        return True
    last = next((task for task in reversed(slot.tasks) if not is_live(task)), None)
    return last is not None and slots.draft.status_of(last.id).state is TaskState.COMPLETE and slots.wanted.is_up_to_date(last)


def _lacks_node(slots: SlotSet, slot: Slot, new: Task) -> bool:
    """Return True if a new task has no node, and cancelling the prepared tasks can't help or hasn't helped."""
    draft = slots.draft
    if not is_unplaceable(draft, new):
        return False
    before = next((task for task in reversed(slot.tasks) if task.desired is TaskState.SHUTDOWN), None)
    if not new.replaces or before is None or before.is_displaced or not before.node_id or never_started(draft, before):
        return True
    draft.wake(due := after(new.created_at, Duration(2 * PREEMPTION_DELAY_NS)), slots.service.id)
    return due <= draft.now
