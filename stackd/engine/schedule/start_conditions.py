"""The conditions that a pending task must meet before it gets any node. The first one that it fails is its reason to wait.

`filters` then says which nodes suit the task. Two more rules depend on the chosen node, and can take a placement back:
`restore_gate` and `writer_gate.hold_second_databases`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from stackd.base.ids import TaskId
from stackd.engine.schedule import data_gate
from stackd.engine.schedule.container_affinity import ContainerAffinities
from stackd.engine.schedule.mirror_gate import why_mirror_waits
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.schedule.silent_hosts import blocked_by_silent_hosts
from stackd.engine.schedule.volume_affinity import blocked_by_volume_nodes
from stackd.engine.schedule.writer_gate import blocked_by_lost_writers
from stackd.engine.slots.volumes.locations import VolumeAffinity
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.spec.stack import TaskSpec

Blocked = Mapping[TaskId, PlacementFailure]


class PendingTasks(NamedTuple):
    """Tasks of one service that have the same spec, and need data of the same names."""

    draft: Draft
    service: Service
    spec: TaskSpec
    tasks: list[Task]
    volumes: tuple[str, ...]
    affinities: dict[TaskId, VolumeAffinity]
    containers: ContainerAffinities

    def all_blocked(self, failure: PlacementFailure | None) -> Blocked:
        return {} if failure is None else {task.id: failure for task in self.tasks}


def _previous_database_has_stopped(pending: PendingTasks) -> Blocked:
    return blocked_by_lost_writers(pending.draft, pending.service, pending.tasks)


def _mirror_can_serve(pending: PendingTasks) -> Blocked:
    return pending.all_blocked(why_mirror_waits(pending.draft, pending.spec))


def _data_is_undisputed(pending: PendingTasks) -> Blocked:
    return data_gate.blocked_by_disputes(pending.draft, pending.tasks, pending.affinities, pending.volumes)


def _image_is_last_writer(pending: PendingTasks) -> Blocked:
    return pending.all_blocked(data_gate.why_image_is_too_old(pending.draft, pending.service, pending.spec))


def _data_is_located(pending: PendingTasks) -> Blocked:
    return pending.all_blocked(data_gate.why_data_may_be_elsewhere(pending.draft, pending.service, pending.volumes))


def _volumes_are_together_and_free(pending: PendingTasks) -> Blocked:
    return blocked_by_volume_nodes(pending.draft, pending.tasks, pending.affinities)


def _peers_are_reachable(pending: PendingTasks) -> Blocked:
    return blocked_by_silent_hosts(pending.draft, pending.service, pending.tasks)


def _container_is_at_hand(pending: PendingTasks) -> Blocked:
    return pending.containers.blocked


START_CONDITIONS: tuple[Callable[[PendingTasks], Blocked], ...] = (
    _previous_database_has_stopped,
    _mirror_can_serve,
    _data_is_undisputed,
    _image_is_last_writer,
    _data_is_located,
    _volumes_are_together_and_free,
    _peers_are_reachable,
    _container_is_at_hand,
)
"""Each condition returns the tasks that don't meet it, with the reason."""


def blocked_tasks(pending: PendingTasks) -> dict[TaskId, PlacementFailure]:
    """Return the tasks that must wait, each with the reason of the first condition that it fails."""
    blocked: dict[TaskId, PlacementFailure] = {}
    for condition in START_CONDITIONS:
        for task_id, failure in condition(pending).items():
            blocked.setdefault(task_id, failure)
    return blocked
