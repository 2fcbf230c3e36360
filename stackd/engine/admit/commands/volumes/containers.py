"""Admission of `stackd volume abandon` for the data that a service has in a container, outside its volumes."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import Applied, ReleaseVolume
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.slots import is_down, is_live
from stackd.engine.slots.volumes.locations import why_unavailable
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.containers import ReplicaContainers, replica_key
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import ContainerData, containers_with_data, describe_folders


def service_to_release(view: View, name: str) -> Service | None:
    """Return the service that SERVICE:PATH names, or SERVICE if no volume has that name."""
    if view.copies_of(name):
        return None
    service_name, _, path = name.partition(":")
    service = view.service_named(service_name)
    return service if service is not None and (path or containers_with_data(view, service)) else None


def release_containers(draft: Draft, dirty: Dirty, given: ReleaseVolume, service: Service) -> Applied:
    """Let replicas start in new containers. The old ones stay on their nodes as earlier ones."""
    if given.to:
        hint = "mount a named volume for the data, and then use `stackd volume move`"
        raise Refusal("volume.elsewhere", f"the container of {service.name} can't be used on another node", hint)
    if not draft.supports(ReplicaContainers.needs_level):
        message = f"the container of {service.name} can't be abandoned until all managers are upgraded"
        raise Refusal("volume.needed", message, "upgrade the other managers, or set `x-stackd: {volumes: {when_lost: empty}}`")
    chosen = _containers_to_release(draft, service, given)
    for data in chosen:
        _check_idle(draft, service, data)
        record = draft.replica_containers.get(replica_key(service.id, (data.slot, NodeId("") if data.slot else data.node_id)))
        assert record is not None
        containers = (replace(kept, is_earlier=kept.is_earlier or kept.task_id == data.task_id) for kept in record.containers)
        draft.put(replace(record, containers=tuple(containers)))
    left = describe_folders(folder for data in chosen for folder in data.folders)
    draft.event("volume.released", service.name, f"its tasks may start without {left}", stack=service.stack)
    dirty.mark_all(draft)  # the owner of its network may wait too
    return Applied(changed=True, version=draft.next_version)


def _containers_to_release(view: View, service: Service, given: ReleaseVolume) -> list[ContainerData]:
    """Return the containers that a command means. If some nodes are unavailable, the other replicas keep their data."""
    path = given.name.partition(":")[2]
    on_node = (data for data in containers_with_data(view, service) if given.node in ("", data.node_id))
    found = [data for data in on_node if not path or any(folder.path == path for folder in data.folders)]
    if not found:
        message = f"{service.name} has no container with such data"
        raise Refusal("volume.unknown", message, "run `stackd status` to list the data outside volumes")
    return [data for data in found if why_unavailable(view, data.node_id)] or found


def _check_idle(view: View, service: Service, data: ContainerData) -> None:
    task = view.tasks.get(data.task_id)
    if task is not None and not is_down(view, task):
        hint = f"run `stackd stop {service.name}` first" if is_live(task) else "wait until the task has stopped"
        raise Refusal("volume.in_use", f"{service.name} is using {describe_folders(data.folders)}", hint)
