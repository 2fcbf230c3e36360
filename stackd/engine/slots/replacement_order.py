"""Decides whether a replica's new task starts before its old one stops, and why (design/releases).

The updater, drains, plans and warnings all ask `replacement_order`, so a new reason to stop first belongs there.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import NamedTuple

from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import is_live, is_running, spec_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import inner_ports
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import data_in
from stackd.engine.state.volumes.replica_containers import (
    awaited_by_sharer,
    container_to_copy,
    container_to_restart,
    has_definition,
)
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.spec.stack import TaskSpec, UpdateOrder
from stackd.spec.stack.service import UnlessData
from stackd.spec.volumes.anonymous_volumes import gives_way_to_data


class OrderReason(enum.Enum):
    CONFIGURED = enum.auto()
    """Nothing overrides the `order` of `update_config` or, in a rollback, of `rollback_config`."""
    NAMED_VOLUME = enum.auto()
    """Both tasks would mount a named volume on the node that two versions can't share."""
    KEPT_VOLUME = enum.auto()
    """The node keeps such an anonymous volume, and the order isn't written, or the volume is a database's directory."""
    OUTSIDE_DATA = enum.auto()
    """The new task takes over the old one's container for the sake of its files, or gets its data in an added volume."""
    SILENT = enum.auto()
    """The old task listens nowhere, so it may be a worker or a scheduler, and `unless_silent` lists the order."""


class ReplacementOrder(NamedTuple):
    order: UpdateOrder
    reason: OrderReason

    @property
    def starts_first(self) -> bool:
        return self.order is UpdateOrder.START_FIRST

    @property
    def override(self) -> UpdateOrder | None:
        """Return the value for `Task.order`. A configured order isn't stored, so that the task follows a later change of it."""
        if self.reason is OrderReason.CONFIGURED:
            return None
        return self.order


class Outgoing(NamedTuple):
    """The tasks to be replaced: those of one replica or, without a `slot`, of all."""

    tasks: Iterable[Task]
    slot: int | None = None


def replacement_order(
    view: View, service: Service, spec: TaskSpec, *, rollout: Rollout | None = None, outgoing: Outgoing | None = None
) -> ReplacementOrder:
    """Return the order in which a task of `spec` replaces another, in `rollout` or else in an ordinary update.

    Without `outgoing`, nodes' reports are left out, so start-first means that two tasks may overlap.
    """
    settings = service.settings
    if ServiceData.of(view, service, spec, slot=1).unshared_volumes:
        return ReplacementOrder(UpdateOrder.STOP_FIRST, OrderReason.NAMED_VOLUME)
    if outgoing is not None:
        key = _order_key(service, rollout)
        kept = ServiceData.of(view, service, spec, outgoing.slot).exclusive.anonymous
        if kept and (gives_way_to_data(settings, spec, key) or kept.has_database_directory(spec)):
            return ReplacementOrder(UpdateOrder.STOP_FIRST, OrderReason.KEPT_VOLUME)
        tasks = list(outgoing.tasks)
        if any(_hands_over_files(view, service, task, spec) for task in tasks if is_live(task)):
            return ReplacementOrder(UpdateOrder.STOP_FIRST, OrderReason.OUTSIDE_DATA)
        running = [task for task in tasks if is_running(view, task)]
        if key in settings.unless_silent and not any(inner_ports(service, view.status_of(task.id)) for task in running):
            return ReplacementOrder(UpdateOrder.STOP_FIRST, OrderReason.SILENT)
    return ReplacementOrder(update_config_of(service, rollout).order, OrderReason.CONFIGURED)


def _hands_over_files(view: View, service: Service, old: Task, spec: TaskSpec) -> bool:
    """Return True if a task of `spec` needs files from a container that `old` has, or is about to get.

    A move to another node takes none along.
    """
    old_spec = spec_of(view, old.spec)
    if old_spec == spec:
        return False
    if container_to_copy(view, service, spec, slot_key(old)) is not None:
        return True
    container = container_to_restart(view, service, spec, slot_key(old))
    if container is None or not has_definition(view, container, old_spec):
        return False
    is_restart = old_spec.force != spec.force
    if is_restart and container.has_other_files:
        return True
    return bool(data_in(container, service)) or awaited_by_sharer(view, service) is not None


def task_starts_first(task: Task, service: Service, rollout: Rollout | None) -> bool:
    """Return True if an existing task has the order start-first.

    `Task.order` overrides the configured one. It is set by `replacement_order`, by a move, or by the scheduler if no node has
    room for both tasks.
    """
    order = task.order or update_config_of(service, rollout).order
    return order is UpdateOrder.START_FIRST


def _order_key(service: Service, rollout: Rollout | None) -> UnlessData:
    if rollout is not None and rollout.state is RolloutState.ROLLBACK_STARTED:
        return UnlessData.ROLLBACK_ORDER
    if update_config_of(service, rollout).order is not service.settings.update.order:  # the rollback of a stack
        return UnlessData.ROLLBACK_ORDER
    return UnlessData.UPDATE_ORDER
