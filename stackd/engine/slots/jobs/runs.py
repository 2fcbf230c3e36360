"""Read-only progress of a job: the slots of its current iteration, grouped by the outcome of their runs (semantics 7)."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slots import (
    Slot,
    accepts_tasks,
    has_completed,
    is_live,
    never_started,
    node_matches,
    nodes_in,
    slots_of,
    spec_of,
)
from stackd.engine.state.dirty import GLOBAL_MODES, Scope, SlotKey, slot_key
from stackd.engine.state.indexes.run_outcomes import RunOutcome
from stackd.engine.state.model import Service
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode


class OutOfScopeRuns(msgspec.Struct, frozen=True):
    """Summary of a job's replica slots that are not being reconciled, taken from an index so that their tasks need not be read.

    `done` names the slots with a completed run, and `open` those with an active run. Both sets may also contain slots that are
    being reconciled (`looked_at`), for which the tasks themselves are authoritative.
    """

    done: Set[str] = frozenset()
    open: Set[str] = frozenset()
    looked_at: Set[str] = frozenset()

    def __contains__(self, name: object) -> bool:
        return name not in self.looked_at and (name in self.done or name in self.open)

    @property
    def number_done(self) -> int:
        return len(self.done) - len(self.looked_at & self.done)

    @property
    def number_open(self) -> int:
        """Return the number of the job's summarized slots that have an active run. A slot that also has a completed run,
        because a task presumed lost finished after all, does not count.
        """
        counted_as_done = (self.done & self.open) - self.looked_at
        return len(self.open) - len(self.looked_at & self.open) - len(counted_as_done)


@dataclass(slots=True)
class JobRuns:
    """The replica slots of a job's current iteration, grouped into completed, active, and given up because the restart policy
    allows no retry.
    """

    completed: dict[SlotKey, Slot] = field(default_factory=dict)
    active: dict[SlotKey, Slot] = field(default_factory=dict)
    given_up: dict[SlotKey, Slot] = field(default_factory=dict)
    out_of_scope: OutOfScopeRuns = field(default_factory=OutOfScopeRuns)

    def has_run(self, key: SlotKey) -> bool:
        """Return True if this replica slot of the job has a completed, active or permanently failed task, and so needs no new
        one.
        """
        return key in self.completed or key in self.active or key in self.given_up or _name(key) in self.out_of_scope

    def __len__(self) -> int:
        return self.number_completed + self.number_active + len(self.given_up)

    @property
    def number_completed(self) -> int:
        return len(self.completed) + self.out_of_scope.number_done

    @property
    def number_active(self) -> int:
        return len(self.active) + self.out_of_scope.number_open


def runs_of(view: View, service: Service, scope: Scope = None) -> JobRuns:
    """Return the replica slots of a job's current iteration, grouped into completed, active and given up.

    With `scope`, tasks are read only for those slots and for slots whose outcome the in-memory index cannot determine.
    """
    runs = JobRuns()
    if scope is not None:
        scope = scope | _undetermined_slots(view, service)
        outcomes = view.ledger.run_outcomes
        done, opened = outcomes.slots(service, RunOutcome.DONE), outcomes.slots(service, RunOutcome.OPEN)
        runs.out_of_scope = OutOfScopeRuns(done, opened, {_name(key) for key in scope})
    for key, slot in slots_of(view, service, scope).items():
        own = [task for task in slot.tasks if task.iteration == service.iteration]
        present = Slot(key, own)
        if any(has_completed(view, task) for task in own):
            runs.completed[key] = present
        elif own and _is_given_up(view, service, present):
            runs.given_up[key] = present
        elif present.live:
            runs.active[key] = present
    runs.completed.update((key, Slot(key)) for key in _skipped_slots(view, service) if not runs.has_run(key))
    return runs


def is_complete(view: View, service: Service) -> bool:
    """Return True if a job's current iteration has all the completions that it needs."""
    return runs_of(view, service, set()).number_completed >= wanted_completions(view, service)


def _skipped_slots(view: View, service: Service) -> list[SlotKey]:
    """Return the slots that count as completed without a task, because a rollback has restored the job's version."""
    if (skip := service.current_skip) is None:
        return []
    if service.settings.mode not in GLOBAL_MODES:
        return [(number + 1, NodeId("")) for number in range(min(skip.replicas, service.settings.replicas))]
    spec = spec_of(view, service.spec)
    return [(0, node.id) for node in view.nodes.values() if node.created_at <= skip.at and node_matches(view, spec, node.id)]


def _undetermined_slots(view: View, service: Service) -> set[SlotKey]:
    """Return the job's slots whose runs all ended without completing. Only their tasks show whether they will be retried."""
    over, opened, done = (
        view.ledger.run_outcomes.slots(service, outcome) for outcome in (RunOutcome.OVER, RunOutcome.OPEN, RunOutcome.DONE)
    )
    names = [name for name in over if name not in opened and name not in done]
    everywhere = service.settings.mode in GLOBAL_MODES
    return {(0, NodeId(name)) if everywhere else (int(name), NodeId("")) for name in names}


def _name(key: SlotKey) -> str:
    """Return a job's slot number, or the node ID for a global job, as the string that keys the in-memory index of run
    outcomes.
    """
    return str(key[0] or key[1])


def _is_given_up(view: View, service: Service, slot: Slot) -> bool:
    """Return True if the last task in a job's replica slot ended or was stopped and will not be retried. Tasks marked for
    removal do not count.
    """
    latest = slot.latest
    over = is_terminal(view.status_of(latest.id).state) or not is_live(latest)
    if not over or latest.desired is TaskState.REMOVE:
        return False
    return service.current_stop is not None or not (may_restart(view, latest) or never_started(view, latest))


def wanted_slots(view: View, service: Service, scope: Scope = None) -> list[SlotKey]:
    """Return the slot keys (one per node) of a global job for the nodes that can run it now, limited to the slots being
    reconciled (`scope`).
    """
    spec = spec_of(view, service.spec)
    keys: list[SlotKey] = [(0, node.id) for node in nodes_in(view, scope)]
    return [key for key in keys if accepts_tasks(view, service, spec, key) and _is_ready(view, key[1])]


def _is_ready(view: View, node_id: NodeId) -> bool:
    status = view.node_statuses.get(node_id)
    return status is not None and status.state is NodeState.READY


def wanted_completions(view: View, service: Service) -> int:
    """Return the number of completions that a job needs. A global job counts the eligible nodes and those already completed."""
    if service.settings.mode is ServiceMode.REPLICATED_JOB:
        return service.settings.replicas
    finishing = (slot_key(task) for task in view.tasks_with_held_eviction() if task.service_id == service.id)
    return len({*wanted_slots(view, service), *runs_of(view, service).completed, *finishing})
