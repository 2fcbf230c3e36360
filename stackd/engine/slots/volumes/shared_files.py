"""Finds the mounts in which all replicas of a service expect the same files, such as uploads (design/volumes). Read-only.

One volume name means one node: on a single host, all replicas would see the same files. A host folder counts only if
`volumes.shared` lists it, because its path may be a mere file, or mean something else on each node.
"""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.engine.state.services.outline import outline_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import is_gone, unclaimed_copies
from stackd.engine.state.volumes.external_volumes import is_external, nodes_listing
from stackd.engine.state.volumes.persistent_volumes import is_folder, persistent_volumes, writable_folders, writable_mounts
from stackd.engine.state.volumes.slot_volumes import has_slot_template
from stackd.spec.routing.tiers import is_known_store
from stackd.spec.stack import Mount, PublishMode, ServiceMode, ServiceSettings, TaskSpec, WhenLost
from stackd.spec.stack.service import HostFolders
from stackd.spec.volumes.mount_targets import is_database_directory, is_made_by_each_replica


def shared_targets(settings: ServiceSettings) -> list[str]:
    """Return the paths in the container that `volumes.shared` lists, and at which several replicas need each other's files."""
    return [target for target in settings.shared_mounts if _needs_one_copy(settings, target)]


def shared_files(view: View, service: Service, spec: TaskSpec) -> dict[str, str]:
    """Return the names of the local volumes and host folders whose files the replicas of a service share, by target."""
    settings = service.settings
    mounts = [mount for mount in spec.container.mounts if _needs_one_copy(settings, mount.target) and "{{" not in mount.source]
    if not mounts:
        return {}
    volumes = persistent_volumes(spec)
    names = {}
    for mount in (mount for mount in mounts if mount.source in volumes):
        if mount.target in settings.shared_mounts or _ties_replicas(view, service, spec, mount):
            names[mount.target] = mount.source
    if settings.host_folders is not HostFolders.SYNCED:
        listed = shared_targets(settings)
        folders = writable_folders(spec).items()
        names |= {mount.target: path for path, mount in folders if mount.target in listed and "{{" not in path}
    return names


def files_to_stay_with(view: View, service: Service, spec: TaskSpec) -> dict[str, str]:
    """Return those `shared_files` whose node a service's new replicas prefer. Replicas that are already split stay so."""
    names = shared_files(view, service, spec)
    if not names or _has_own_data(service, spec):
        return {}
    return {target: name for target, name in names.items() if _has_at_most_one_copy(view, service, name)}


def binding_volumes(view: View, service: Service, spec: TaskSpec) -> dict[str, str]:
    """Return those `files_to_stay_with` without which no new replica starts: the volumes, unless it has to spread."""
    if _asks_to_spread(spec):
        return {}
    return {target: name for target, name in files_to_stay_with(view, service, spec).items() if not is_folder(name)}


def copies_with_files(view: View, service: Service, name: str) -> list[Volume]:
    """Return the copies of a volume or folder that are in use, or have been restored and wait for their replica."""
    copies = [*(copy for copy in view.copies_of(name) if copy.holders), *unclaimed_copies(view, name)]
    if service.settings.when_lost is WhenLost.EMPTY:  # a replica that was scaled away never gives its copy up
        return [copy for copy in copies if not _is_lost(view, copy)]
    return copies


def nodes_with_files(view: View, service: Service, name: str) -> set[NodeId]:
    return {copy.node_id for copy in copies_with_files(view, service, name)}


def _is_lost(view: View, copy: Volume) -> bool:
    status = view.node_statuses.get(copy.node_id)
    return status is None or status.state is NodeState.DOWN or is_gone(copy)


def _needs_one_copy(settings: ServiceSettings, target: str) -> bool:
    if settings.mode is not ServiceMode.REPLICATED or settings.replicas < 2:
        return False
    return target not in settings.per_node_mounts and not is_made_by_each_replica(target)


def _ties_replicas(view: View, service: Service, spec: TaskSpec, mount: Mount) -> bool:
    """Return True if a local volume keeps the replicas together although `volumes.shared` doesn't list it."""
    if mount.driver_options:  # its `device` may be on a file server, and a node without it refuses the task
        return False
    if _asks_to_spread(spec) or _has_own_data(service, spec) or is_known_store(outline_of(view, service)):
        return False
    if not is_external(view, service, mount.source):
        return True
    listing = nodes_listing(view, mount.source)  # a user who creates it on several nodes has chosen its driver there
    return not listing or len(listing | nodes_with_files(view, service, mount.source)) == 1


def _asks_to_spread(spec: TaskSpec) -> bool:
    """Return True if a spec has a rule that spreads its replicas, or something of the host that two of them can't share."""
    if spec.placement.spread or spec.placement.max_per_node:
        return True
    if any(attachment.network == HOST for attachment in spec.networks):
        return True
    return any(port.mode is PublishMode.HOST and port.published for port in spec.ports)


def _has_own_data(service: Service, spec: TaskSpec) -> bool:
    """Return True if each replica writes to a database's directory, or to a volume or folder of its slot.

    Being members says nothing here, because the defaults make members of all replicas with a volume.
    """
    for mount in writable_mounts(spec):
        if mount.target in service.settings.shared_mounts or is_made_by_each_replica(mount.target):
            continue
        if has_slot_template(mount.source) or is_database_directory(spec.container, mount.target):
            return True
    return False


def _has_at_most_one_copy(view: View, service: Service, name: str) -> bool:
    nodes = nodes_with_files(view, service, name)
    if not is_folder(name):
        return len(nodes) <= 1
    # A folder of which a node records no copy may be on a file server there.
    return len(nodes) == 1 and nodes.issuperset(view.ledger.live_tasks_by_node(service.id))
