"""The record of the containers that a replica may start again (design/volumes). It outlasts the replica's tasks."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.values.layers import DataFolder


class ReplicaContainer(Record):
    """A container on a node, with the last finding of that node's scans.

    - `task_id`, `task_version`, `spec`: those of the last task that has had it.
    - `created_at`: that of its first task.
    - `was_ready`: some task has been ready in it.
    - `is_earlier`: the replica has gone on without it, so only a revert or a rollback takes it back, or the end of one.
    """

    task_id: TaskId
    task_version: int
    node_id: NodeId
    spec: SpecDigest
    created_at: Instant
    folders: tuple[DataFolder, ...] = ()
    has_other_files: bool = False
    was_ready: bool = False
    is_earlier: bool = False


class ReplicaContainers(Record, tag="replica-containers"):
    """The containers of one replica, oldest task first. `node_id` is set only for a global service, whose slot is 0.

    Several are current while a release's task has yet to become ready.
    """

    needs_level: ClassVar[int] = 14

    service_id: ServiceId
    slot: int
    node_id: NodeId
    containers: tuple[ReplicaContainer, ...]

    @property
    def key(self) -> str:
        return replica_key(self.service_id, self.slot_key)

    @property
    def slot_key(self) -> tuple[int, NodeId]:
        return self.slot, self.node_id


def replica_key(service_id: ServiceId, slot_key: tuple[int, NodeId]) -> str:
    """Return the key of a replica's record."""
    number, node_id = slot_key
    return f"{service_id}.{number or node_id}"
