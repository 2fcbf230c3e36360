"""Finds a replica's last container where release 2.0 keeps the leader from naming it. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.agent.layers.records import LayerRecord, replica_of
from stackd.api.agent.messages import Assignment
from stackd.base.errors import TaskFault
from stackd.engine.state.values.layers import DataFolder, without_disposable
from stackd.engine.state.volumes.outside_data import is_same_container, mount_for
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.anonymous_volumes import is_cache_server


def unnamed_predecessor(records: Iterable[LayerRecord], task: Assignment, spec: TaskSpec) -> LayerRecord | None:
    """Return the replica's last container with data, if the task can run in it and the leader knows nothing about it.

    That is so under a 2.0 leader, and for a container that 2.0 has set aside, whose definition the node knows only in part.
    """
    last = _last_with_data(records, task)
    if last is None or task.id in last.tasks:
        return None
    if last.spec is not None:
        return last if task.predecessor is None and is_same_container(last.spec, spec) else None
    mounted = tuple(mount.target for mount in spec.container.mounts)
    if (last.image, last.mounted) != (spec.container.image, mounted):
        return None
    counts_databases = task.is_single and not is_cache_server(spec.container)  # 2.0 would have left any other behind
    return last if any(counts_databases if folder.has_database else folder.has_uploads for folder in data_of(last)) else None


def check_nothing_is_dropped(records: Iterable[LayerRecord], task: Assignment, spec: TaskSpec) -> None:
    """Raise TaskFault if a 2.0 leader counts on a copy into the new container, and so hasn't asked about the data."""
    last = _last_with_data(records, task) if task.predecessor is None else None
    if last is None or last.spec is None or not last.has_task or task.id in last.tasks:
        return
    if last.image != spec.container.image or is_same_container(last.spec, spec):
        return
    for folder in without_disposable(data_of(last), task.disposable_paths):
        if mount_for(folder, spec, last.mounted) is None:
            message = f"this change would drop the data in {folder.path}; deploy it again once all managers are upgraded"
            raise TaskFault("volume.files_dropped", message)


def _last_with_data(records: Iterable[LayerRecord], task: Assignment) -> LayerRecord | None:
    replica = replica_of(task)
    own = (record for record in records if replica and record.replica == replica and data_of(record))
    return max(own, key=lambda record: (not record.report.ended_at, record.report.ended_at), default=None)


def superseded_by(record: LayerRecord, records: Iterable[LayerRecord]) -> list[LayerRecord]:
    """Return the replica's earlier containers that 2.0 has set aside. Their definitions are unknown, so they stay stopped."""
    earlier = (other for other in records if other.replica == record.replica and other.report.ready_at < record.report.ready_at)
    return [other for other in earlier if other.spec is None and not other.has_task]


def data_of(record: LayerRecord) -> tuple[DataFolder, ...]:
    """Return a container's databases and uploads. 2.0 stored them among its other folders, and marked those it passed on."""
    if record.spec is not None:
        return record.outside_data
    return tuple(
        folder for folder in record.report.folders if (folder.has_database or folder.has_uploads) and not folder.is_copied
    )
