"""Finds the mounts in which all replicas of a service expect the same files, such as uploads (design/volumes). Read-only."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import unclaimed_copies
from stackd.engine.state.volumes.persistent_volumes import is_folder, persistent_volumes, writable_folders
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.spec.stack import ServiceMode, ServiceSettings, TaskSpec
from stackd.spec.stack.service import HostFolders
from stackd.spec.volumes.mount_kinds import MountKind, writes_to
from stackd.spec.volumes.mount_targets import holds_database, is_made_by_each_replica

_ONE_PER_NODE = frozenset({MountKind.LOCAL_VOLUME, MountKind.DATA_FOLDER})


def shared_targets(settings: ServiceSettings) -> list[str]:
    """Return the paths in the container at which several replicas need each other's files."""
    if settings.mode is not ServiceMode.REPLICATED or settings.replicas < 2:
        return []
    listed = (target for target in settings.shared_mounts if target not in settings.per_node_mounts)
    return [target for target in listed if not is_made_by_each_replica(target)]


def shared_files(settings: ServiceSettings, spec: TaskSpec) -> dict[str, str]:
    """Return the names of the local volumes and host folders at the `shared_targets`, by target."""
    targets = shared_targets(settings)
    if not targets:
        return {}
    volumes = persistent_volumes(spec)
    names = {mount.target: mount.source for mount in spec.container.mounts if mount.source in volumes}
    if settings.host_folders is not HostFolders.SYNCED:
        names |= {mount.target: path for path, mount in writable_folders(spec).items()}
    return {target: name for target, name in names.items() if target in targets and "{{" not in name}


def nodes_with_files(view: View, name: str) -> set[NodeId]:
    """Return the nodes whose copy of a volume or folder is in use, or has been restored and waits for its replica."""
    held = (copy for copy in view.copies_of(name) if copy.holders)
    return {copy.node_id for copy in (*held, *unclaimed_copies(view, name))}


def files_to_stay_with(view: View, service: Service, spec: TaskSpec) -> list[str]:
    """Return the names of the shared files whose node a service's new replicas prefer."""
    names = shared_files(service.settings, spec).values()
    if not names or _needs_separate_nodes(view, service, spec):
        return []
    return [name for name in names if _has_at_most_one_copy(view, service, name)]


def _has_at_most_one_copy(view: View, service: Service, name: str) -> bool:
    nodes = nodes_with_files(view, name)
    if not is_folder(name):
        return len(nodes) <= 1
    # A folder of which a node records no copy may be on a file server there.
    return len(nodes) == 1 and nodes.issuperset(view.ledger.live_tasks_by_node(service.id))


def _needs_separate_nodes(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if the replicas are databases, or also write to data that isn't listed as shared.

    Being members says nothing here, because the defaults make members of all replicas with a volume.
    """
    exclusive = ServiceData.of(view, service, spec).exclusive
    unlisted = [target for target in exclusive.targets if not is_made_by_each_replica(target)]
    if any(holds_database(spec.container, target) for target in unlisted):
        return True
    return any(mount.target in unlisted for mount in spec.container.mounts if writes_to(mount, _ONE_PER_NODE))
