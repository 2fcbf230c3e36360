"""Keeps the records of the containers that replicas may start again (design/volumes). No I/O.

| event | effect |
|---|---|
| a task has a container | it is recorded if it has data, or if its service keeps containers anyway |
| a task takes one over | the record names that task |
| another task of the replica is ready | the container becomes an earlier one, or goes if both have the same definition |
| the service returns to its definition | it is current again |
| its definition is deployed again after a rollback | it is current again, if it has data |
| its slot is scaled away | the record goes; `reaper` deletes those of a removed service |
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from msgspec.structs import replace

from stackd.base.ids import NodeId, ServiceId
from stackd.engine.slots.slots import is_live, slots_of, spec_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.state.dirty import GLOBAL_MODES, Dirty, SlotKey, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.containers import ReplicaContainer, ReplicaContainers, replica_key
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.rollbacks import is_restored
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import ROLLBACK_STATES
from stackd.engine.state.view import View
from stackd.engine.state.volumes.layers import layer_owner
from stackd.engine.state.volumes.outside_data import container_of, containers_of, data_in, follows_swarm, is_same_container
from stackd.engine.state.volumes.replica_containers import has_definition, keeps_container, network_owner

CONTAINERS_KEPT = 4
"""Number of containers that one replica's record lists. Each takes disk space, and keeps its image and its spec."""


def record_containers(draft: Draft, dirty: Dirty) -> None:
    """Update the records of the replicas that are marked, or whose tasks this step has changed."""
    if not draft.supports(ReplicaContainers.needs_level):
        return
    changed: defaultdict[ServiceId, set[SlotKey]] = defaultdict(set)
    for task in filter(None, map(draft.tasks.get, draft.changed_tasks())):
        changed[task.service_id].add(slot_key(task))
    for service_id in sorted({*changed, *dirty.services}):
        service = draft.services.get(service_id)
        if service is None or service.spec not in draft.specs or service.frozen:
            continue
        marked = None if service_id in draft.changed(Service) else dirty.services.get(service_id, set())
        _Replicas(draft, service).review(changed[service_id], marked)
        owner = network_owner(draft, service, spec_of(draft, service.spec))
        if owner is not None and draft.changed(ReplicaContainers):
            _Replicas(draft, owner).review(set(), None)


class _Replicas:
    """The records of one service."""

    def __init__(self, draft: Draft, service: Service) -> None:
        self._draft = draft
        self._service = service
        self._spec = spec_of(draft, service.spec)

    def review(self, changed: set[SlotKey], marked: set[SlotKey] | None) -> None:
        """Update the `changed` replicas, and as many `marked` ones as fit into the log entry. None marks all."""
        draft, service = self._draft, self._service
        records = draft.containers_of_service(service.id)
        if follows_swarm(service) or not layer_owner(draft, service):
            for record in records:
                draft.delete(ReplicaContainers, record.key)
            return
        if not records and not self._keeps_all and not self._has_findings(changed, is_whole=marked is None):
            return
        slots = slots_of(draft, service, None if marked is None else changed)
        keys = {*slots, *(key for key in marked or () if key[1])}  # the node of a global replica may have been removed
        if marked is None or (len(records) > service.settings.replicas and service.settings.mode not in GLOBAL_MODES):
            keys.update(record.slot_key for record in records)
        if missing := keys - slots.keys():
            slots |= slots_of(draft, service, missing)
        # A changed task's record may be deleted in this step, so its replica can't wait for the next.
        for key in sorted(changed):
            self._review_replica(key, slots[key].tasks, has_changed=True)
        for key in sorted(keys - changed):
            if draft.full:
                draft.more[service.id] = None
                return
            self._review_replica(key, slots[key].tasks if key in slots else (), has_changed=False)

    def _has_findings(self, changed: set[SlotKey], *, is_whole: bool) -> bool:
        """Return False if no task has data, which spares most services all further work."""
        view, service_id = self._draft, self._service.id
        tasks = view.each_task_of_service(service_id) if is_whole else view.tasks_in_slots(service_id, changed)
        return any(view.status_of(task.id).outside_data for task in tasks)

    def _review_replica(self, key: SlotKey, tasks: Sequence[Task], *, has_changed: bool) -> None:
        draft, service = self._draft, self._service
        containers = list(containers_of(draft, service, key))
        if not containers and not has_changed and self._is_scaled_away(tasks):
            return  # its record has gone, and a later lack of replicas doesn't bring it back
        if not containers and not self._keeps_all and not any(draft.status_of(task.id).outside_data for task in tasks):
            return
        tasks = [task for task in tasks if not task.is_canary]
        for task in tasks:
            containers = self._with_task(containers, task, tasks)
        containers = self._with_roles(containers, tasks)
        containers = _within_limit([container for container in containers if container.folders or self._keeps_all])
        if containers and self._is_wanted(key, tasks, containers):
            number, node_id = key
            draft.put(ReplicaContainers(service_id=service.id, slot=number, node_id=node_id, containers=tuple(containers)))
        else:
            draft.delete(ReplicaContainers, replica_key(service.id, key))

    def _with_task(self, containers: list[ReplicaContainer], task: Task, tasks: Sequence[Task]) -> list[ReplicaContainer]:
        """Add what a task's node has reported. `tasks` are all those of its replica."""
        view = self._draft
        status = view.status_of(task.id)
        own = next((container for container in containers if container.task_id == task.id), None)
        if own is None:
            if not (status.container_from or has_run(status)) or _is_history(view, task, tasks, containers):
                return containers
            own = self._taken_over(containers, task) if status.container_from else None
        before = own or container_of(task)
        after = replace(
            container_of(task),
            created_at=before.created_at,
            folders=status.outside_data,
            has_other_files=status.has_other_files,
            was_ready=before.was_ready or bool(status.running_at),
            is_earlier=before.is_earlier and not is_live(task),
        )
        if status.state is not TaskState.RUNNING or not _keeps_findings(view, task.node_id):
            # Such a report may lack what the node couldn't look at, as after a reboot.
            has_other_files = before.has_other_files or after.has_other_files
            after = replace(after, folders=after.folders or before.folders, has_other_files=has_other_files)
        return [*(container for container in containers if container is not own), after]

    def _taken_over(self, containers: list[ReplicaContainer], task: Task) -> ReplicaContainer | None:
        """Return the container that a task has taken over. Its node may name an earlier task of that container."""
        named = self._draft.status_of(task.id).container_from
        spec = spec_of(self._draft, task.spec)
        on_node = (container for container in containers if container.node_id == task.node_id)
        alike = [container for container in on_node if has_definition(self._draft, container, spec)]
        return max(alike, key=lambda container: (container.task_id == named, container.task_version), default=None)

    def _with_roles(self, containers: list[ReplicaContainer], tasks: Sequence[Task]) -> list[ReplicaContainer]:
        """Decide which containers are current, and leave out those that a ready task has replaced for good."""
        view = self._draft
        live = {task.id for task in tasks if is_live(task)}
        ready = [spec_of(view, task.spec) for task in tasks if task.id in live and view.status_of(task.id).running_at]
        found = []
        for container in containers:
            if container.task_id in live:
                found.append(container)
            elif any(has_definition(view, container, spec) for spec in ready):
                continue
            elif not has_definition(view, container, self._spec):
                found.append(replace(container, is_earlier=container.is_earlier or bool(ready)))
            elif self._is_taken_back(container):
                found.append(replace(container, is_earlier=False))
            else:
                found.append(container)
        return found

    def _is_taken_back(self, container: ReplicaContainer) -> bool:
        """Return True if this step makes a container of the service's definition current again."""
        if container.node_id not in self._draft.nodes:
            return False
        return self._has_returned or (self._has_ended_rollback and bool(data_in(container, self._service)))

    def _is_wanted(self, key: SlotKey, tasks: Sequence[Task], containers: Sequence[ReplicaContainer]) -> bool:
        """Return True if a replica exists, or may come back, as after a stop. A scale to zero is a stop for data."""
        number, node_id = key
        settings = self._service.settings
        if settings.mode in GLOBAL_MODES:
            return node_id in self._draft.nodes
        if not number:
            return False
        if not settings.replicas:
            return any(container.folders for container in containers)
        return any(task.desired is not TaskState.REMOVE for task in tasks) or self._lacks_replicas

    def _is_scaled_away(self, tasks: Sequence[Task]) -> bool:
        settings = self._service.settings
        if settings.mode in GLOBAL_MODES or not settings.replicas:
            return False
        return all(task.desired is TaskState.REMOVE for task in tasks)

    @cached_property
    def _lacks_replicas(self) -> bool:
        tasks = self._draft.each_task_of_service(self._service.id)
        return len({task.slot for task in tasks if task.desired is not TaskState.REMOVE}) < self._service.settings.replicas

    @cached_property
    def _keeps_all(self) -> bool:
        return keeps_container(self._draft, self._service, self._spec)

    @cached_property
    def _has_returned(self) -> bool:
        """Return True if this step has reverted the service, rolled it back, or given it its last working version again."""
        draft, service = self._draft, self._service
        former = draft.former(Service, service.id)
        if former is None or former.spec == service.spec:
            return False
        if is_restored(draft, service):
            return True
        # `previous` skips a version that has never worked.
        previous = service.previous
        if previous is None or previous.spec == former.spec:
            return False
        return is_same_container(spec_of(draft, previous.spec), self._spec)

    @cached_property
    def _has_ended_rollback(self) -> bool:
        """Return True if this step has replaced a version that a rollback or a revert had given to the service."""
        draft, service = self._draft, self._service
        former = draft.former(Service, service.id)
        if former is None or former.spec == service.spec:
            return False
        rollout = draft.former(Rollout, service.id)
        if rollout is not None and rollout.state in ROLLBACK_STATES and rollout.spec_version == former.spec_version:
            return True
        # A deployment has added its own release by now, and a command adds none.
        return any(release.restores for release in draft.stored_releases(service.stack)[-2:])


def _is_history(view: View, task: Task, tasks: Sequence[Task], containers: Sequence[ReplicaContainer]) -> bool:
    """Return True if a later task has replaced an unrecorded one, or has its container."""
    if is_live(task) and not is_terminal(view.status_of(task.id).state):
        return False
    if any(container.task_version > task.version for container in containers):
        return True
    return any(other.version > task.version and view.status_of(other.id).running_at for other in tasks)


def _keeps_findings(view: View, node_id: NodeId) -> bool:
    """Return True if a node drops a finding only after a complete scan. One of 2.0 also does when its scan is cut short."""
    status = view.node_statuses.get(node_id)
    return status is not None and SPEC_FEATURES[ReplicaContainers.needs_level] in status.description.features


def _within_limit(containers: list[ReplicaContainer]) -> list[ReplicaContainer]:
    """Return the containers that are most likely to be needed, oldest first."""

    def worth(container: ReplicaContainer) -> tuple[bool, bool, bool, int]:
        is_served_from = container.was_ready and not container.is_earlier
        return is_served_from, bool(container.folders), container.was_ready, container.task_version

    newest = sorted(containers, key=lambda container: container.task_version)[-1:]
    others = sorted((container for container in containers if container not in newest), key=worth, reverse=True)
    return sorted([*newest, *others[: CONTAINERS_KEPT - 1]], key=lambda container: (container.task_version, container.task_id))
