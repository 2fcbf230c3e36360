"""Reads how far each replica has got in a rolling update. `updater` begins each pass with `read_replicas`.

              gets a turn            is ready            takes over
    OUTDATED ------------> STARTING ----------> WATCHED ------------> UPDATED
                              |
                              +--> UNPLACED or ENDED

The phase is derived from the replica's tasks and never stored, so a replica whose new task crashes goes back to STARTING. A
stored position would count that replica as done for ever, and the update would go on while its new tasks crash.
"""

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
    """The replica waits for its turn. Its new task may be prepared already."""
    STARTING = enum.auto()
    """The new task may run, but isn't ready yet, or isn't ready any more."""
    WATCHED = enum.auto()
    """The new task is ready, but must stay ready for a while before it takes over."""
    UPDATED = enum.auto()
    """The new task is ready, and has taken over."""
    UNPLACED = enum.auto()
    """The new task has no node, and no old task is left. The replica holds no turn, so the update goes on without it."""
    ENDED = enum.auto()
    """The new task has completed, or has failed and the update tolerates the failure."""


@dataclass(slots=True)
class Replica:
    """A slot as the updater sees it.

    - `new`: the live task that has the desired spec, if any.
    - `old`: the live tasks that the update must replace.
    - `fitness`: the fitness of the best old task, or BROKEN if there is no old task.
    """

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
        """Return True if the replica counts against `parallelism`."""
        return self.phase in (Phase.STARTING, Phase.WATCHED)

    @property
    def is_switching(self) -> bool:
        """Return True if the replica has its turn to replace an old task, and not because of a restart, a move or scaling."""
        if self.new is None or not self.has_turn:
            return False
        return bool(self.new.replaces) and not is_move_replacement(self.new)

    @property
    def prepared(self) -> Task | None:
        """Return the new task if it waits for the updater to start it."""
        if self.new is not None and self.slot.is_held(self.new):
            return self.new
        return None


def load_replicas(slots: SlotSet, rollout: Rollout, *, outdated: int, updated: int) -> None:
    """Add the replicas that can matter to a pass to `slots`, so that a pass needn't read every phase of a large service.

    A replica is *steady* if it has one stable task and no past failure. Steady replicas are interchangeable, so only a sample
    is loaded: `outdated` replicas with an old spec, and `updated` replicas with the new spec. All other replicas are loaded.
    """
    view = slots.draft
    service = slots.service
    monitor_period = monitor_end(view, service, Instant(0))
    stable_if_ready_by = view.now - monitor_period
    needed = {*rollout.failed_slots, *(slot.key for slot in slots)}
    with_stopped_task = set[SlotKey]()
    stable_tasks = dict[SlotKey, Task]()
    for task in view.tasks_of_service(service.id):
        key = slot_key(task)
        if not is_live(task):
            if view.status_of(task.id).state in SELF_TERMINATED:
                needed.add(key)
            else:
                with_stopped_task.add(key)
        elif key in stable_tasks or task.failures:
            needed.add(key)  # a second live task, or a restart after a failure
        elif is_running_and_healthy(view, task) and ready_at(view, task) <= stable_if_ready_by:
            stable_tasks[key] = task
        else:
            needed.add(key)

    wanted = slots.wanted
    steady = sorted(stable_tasks.keys() - needed)
    for is_updated, sample_size in ((False, outdated), (True, updated)):
        alike = (key for key in steady if wanted.is_up_to_date(stable_tasks[key]) is is_updated)
        usable = (key for key in alike if accepts_tasks(view, service, wanted.spec, key))
        needed.update(islice(usable, sample_size))
    without_successor = with_stopped_task - stable_tasks.keys()
    slots.include(needed | without_successor)


def read_replicas(slots: SlotSet) -> list[Replica]:
    """Return the loaded replicas, except empty slots and those of a global service whose node accepts no tasks."""
    view = slots.draft
    spec = slots.wanted.spec
    filled = (slot for slot in slots if slot.live or is_finished(view, slot))
    return [read_replica(slots, slot) for slot in filled if accepts_tasks(view, slots.service, spec, slot.key)]


def read_replica(slots: SlotSet, slot: Slot) -> Replica:
    """Divide a slot's tasks into new and old, and derive its phase. Set a timer if time alone will change the phase."""
    up_to_date = {task.id: task for task in slot.live if slots.wanted.is_up_to_date(task)}
    # While an up-to-date task moves to another node, the slot has two such tasks. The task that is furthest along counts as
    # the new task, and the move's replacement never counts as old.
    moves = {task.id for task in up_to_date.values() if is_move_replacement(task) and task.replaces in up_to_date}
    new = max(up_to_date.values(), key=lambda task: (task.desired, slots.draft.status_of(task.id).state), default=None)
    old = [task for task in slot.live if task is not new and task.id not in moves]
    phase = _phase(slots, slot, new, has_old=bool(old))
    return Replica(slot, phase, new, old, fitness_of(slots, slot, old))


def _phase(slots: SlotSet, slot: Slot, new: Task | None, *, has_old: bool) -> Phase:
    draft = slots.draft
    if new is None:
        return _phase_without_new_task(slots, slot, has_old=has_old)
    if has_old:
        if slot.is_held(new):
            return Phase.OUTDATED  # the new task is only prepared
        if not new.replaces:
            return Phase.OUTDATED  # an earlier task matches the spec again, but hasn't been given a turn
    elif _lacks_node(slots, slot, new):
        return Phase.UNPLACED
    if not new.replaces and _is_tolerated_restart(slots, slot):
        return Phase.ENDED
    if not is_running_and_healthy(draft, new):
        return Phase.STARTING
    due = takes_over_at(draft, slots.service, slot, new)
    if due > draft.now:
        draft.wake(due, slots.service.id)
        return Phase.WATCHED
    if new.replaces:
        return Phase.WATCHED  # the updater hasn't ended the turn yet, as when the version isn't proven
    return Phase.UPDATED


def _phase_without_new_task(slots: SlotSet, slot: Slot, *, has_old: bool) -> Phase:
    """Return ENDED if the slot has had a task of the new version and gets no further attempt, and otherwise OUTDATED."""
    last = slot.latest
    is_given_up = slots.draft.status_of(last.id).state in SELF_TERMINATED and not may_restart(slots.draft, last)
    if has_old and not is_given_up:
        return Phase.OUTDATED
    if slots.wanted.is_up_to_date(last):
        return Phase.ENDED
    return Phase.OUTDATED


def _is_tolerated_restart(slots: SlotSet, slot: Slot) -> bool:
    """Return True if a replica was restarted after a failure that is already counted, or after its program had completed."""
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is not None and slot.key in rollout.failed_slots:
        return True
    last = next((task for task in reversed(slot.tasks) if not is_live(task)), None)
    if last is None:
        return False
    return slots.draft.status_of(last.id).state is TaskState.COMPLETE and slots.wanted.is_up_to_date(last)


def _lacks_node(slots: SlotSet, slot: Slot, new: Task) -> bool:
    """Return True if a new task has no node, and removing other replicas' prepared tasks can't help or hasn't helped.

    Set a timer if time alone will change the answer.
    """
    draft = slots.draft
    if not is_unplaceable(draft, new):
        return False
    if not new.replaces or not _has_freed_place(slots, slot):
        return True
    # Another replica's prepared task may have taken the resources that the old task freed. `turns` removes prepared tasks after
    # one `PREEMPTION_DELAY_NS`. The replica keeps its turn for a second such period, in which its task can find a node.
    due = after(new.created_at, Duration(2 * PREEMPTION_DELAY_NS))
    draft.wake(due, slots.service.id)
    return due <= draft.now


def _has_freed_place(slots: SlotSet, slot: Slot) -> bool:
    """Return True if a slot's last stopped task had a place on a node, and wasn't stopped for planned work such as a drain."""
    stopped = next((task for task in reversed(slot.tasks) if task.desired is TaskState.SHUTDOWN), None)
    if stopped is None or stopped.is_displaced:
        return False
    return bool(stopped.node_id) and not never_started(slots.draft, stopped)
