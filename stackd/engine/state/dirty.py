"""The dirty set: the services and replica slots that the engine must reconcile after a batch of commands and reports.

Commands and reports only mark them; what to do is read from the state. Every stage is level-triggered, so marking too much
costs time but never correctness. Single slots can be marked instead of a whole service, so that a report on one of thousands of
tasks stays cheap.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.spec.stack import MountType, ServiceMode

SlotKey = tuple[int, NodeId]
"""Key of a slot within its service: (number, "") for a replicated service, or (0, node ID) for a global one."""

Scope = set[SlotKey] | None
"""The replica slots of a service to reconcile, or None for all. Slots in which a task is replacing another or waiting to start
are reconciled in any case.
"""

_NO_NODE = NodeId("")

UNFILLED: SlotKey = (0, _NO_NODE)
"""Marker among a service's replica slots to reconcile that stands for the replicas whose first task has not been created
yet.
"""

GLOBAL_MODES = frozenset({ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB})
"""The service modes that have one slot per node."""


DEADLINE: SlotKey = (-1, _NO_NODE)
"""Marker among a service's replica slots to reconcile that says that one of the service's timers has expired. It names no slot,
because most timers belong to slots that are reconciled anyway.
"""

JOB_MODES = frozenset({ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB})
"""The service modes whose tasks run to completion."""


CONTENT = ServiceId("")
"""Pseudo service ID for garbage collection: scheduling it for reconciliation deletes unreferenced task specs and config or
secret data.
"""


def slot_key(task: Task) -> SlotKey:
    """Return the key of a task's slot: its slot number, or its node for a global service."""
    return (task.slot, _NO_NODE) if task.slot else (0, task.node_id)


REVERTING = ServiceId("<")
"""Pseudo service ID for automatic reverts: scheduling it for reconciliation reverts the failed deployments that have this
enabled.
"""

PREVIEWS = ServiceId("@previews")
"""Pseudo service ID for the expiry of previews: scheduling it for reconciliation removes those whose time is up."""

PATHS = ServiceId("@paths")
"""Pseudo service ID for the blocked paths between nodes: scheduling it for reconciliation judges them again."""

MIRRORS = ServiceId("@mirrors")
"""Pseudo service ID for the mirrors: scheduling it for reconciliation reviews them all."""

_STABILITY_SUFFIX = "~"


def stability_wakeup_key(service: ServiceId) -> ServiceId:
    """Return the key of the timer that fires when a service's running tasks have run long enough to count as stable.

    It is separate from the service's regular timer, which keeps only the earliest deadline and reconciles only the replicas
    that are waiting.
    """
    return ServiceId(service + _STABILITY_SUFFIX)


@dataclass(slots=True)
class Dirty:
    """The reconciliation work that a batch of commands, reports and timers has made necessary.

    - `services`: the services to reconcile, each with its affected replica slots, in the order they were marked.
    - `capacity_changed`: pending tasks may fit on a node now.
    - `garbage`: a spec, network, config or secret may have lost its last reference.
    - `stability_due`: services whose running tasks may have run long enough to count as stable.
    - `waiting`: services found waiting for dependencies, which may have progressed since.
    - `held_updates`: the same, for services whose rolling update may not begin yet.
    """

    services: dict[ServiceId, Scope] = field(default_factory=dict)
    capacity_changed: bool = False
    garbage: bool = False
    subnets: bool = False
    unaddressed: set[TaskId] = field(default_factory=set)
    stability_due: set[ServiceId] = field(default_factory=set)
    waiting: set[ServiceId] = field(default_factory=set)
    held_updates: set[ServiceId] = field(default_factory=set)

    def mark(self, services: Iterable[ServiceId]) -> None:
        """Mark all replica slots of the given services for reconciliation."""
        for service in services:
            self.services[service] = None

    def mark_slot(self, service: ServiceId, key: SlotKey) -> None:
        """Mark one replica slot of a service for reconciliation. Slots in which a task is replacing another or waiting to start
        are reconciled with it.
        """
        scope = self.services.setdefault(service, set())
        if scope is not None:
            scope.add(key)

    def mark_waiting(self, services: Iterable[ServiceId]) -> None:
        """Mark the given services for reconciliation, but only their replica slots in which a task is replacing another or
        waiting to start.
        """
        for service in services:
            self.services.setdefault(service, set())

    def mark_due(self, services: Iterable[ServiceId]) -> None:
        """Mark the services whose wake-up deadline has expired for reconciliation."""
        for service in services:
            if service.endswith(_STABILITY_SUFFIX):
                service = ServiceId(service.removesuffix(_STABILITY_SUFFIX))
                self.stability_due.add(service)
            self.mark_slot(service, DEADLINE)

    def mark_dependents(self, view: View, service: ServiceId) -> list[ServiceId]:
        """Mark for reconciliation the services that may be waiting for `service`: those with it in their `depends_on` and, if
        it is being removed, those without a running task: in its stack or, if it has volumes or is a finishing job, in any
        stack. A job may also hold up the updates of its own dependencies.

        Return the services that were not marked before.
        """
        row = view.services.get(service)
        others = view.dependents_of(row) if row is not None else []
        if row is not None and row.is_deployed_job:
            used = (view.service_named(f"{row.stack}_{one.service}") for one in row.settings.depends_on)
            others += [one for one in used if one is not None and one.next is not None]
        if row is not None and row.removing:
            neighbours = view.services_of_stack(row.stack) if row.stack in view.stacks else []
            waiting = (
                view.services.values() if _mounts_volumes(view, row) or (row.iteration and row.keeps_serving) else neighbours
            )
            others += [one for one in waiting if not one.removing and not view.ledger.running.count(one.id)]
        new = [other.id for other in others if other.id not in self.services]
        self.mark_waiting(new)
        return new

    def mark_node(self, view: View, node: NodeId) -> None:
        """Mark everything affected by a node change: its tasks, its slot in each global service, and all pending tasks."""
        for task in (*view.tasks_of_node(node), *view.tasks_without_image()):
            self.mark_slot(task.service_id, slot_key(task))
        for service in view.services.values():
            if service.settings.mode in GLOBAL_MODES:
                self.mark_slot(service.id, (0, node))
        self.capacity_changed = True

    def mark_all(self, view: View) -> None:
        self.mark(row.id for row in view.services.values())
        self.capacity_changed = self.garbage = self.subnets = True


def _mounts_volumes(view: View, service: Service) -> bool:
    row = view.specs.get(service.spec)
    return row is not None and any(mount.type is MountType.VOLUME and mount.source for mount in row.spec.container.mounts)
