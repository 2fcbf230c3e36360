"""Finds the data that two versions of a service can't share (design/volumes).

Exclusive data keeps a start-first update from running both versions at once, and keeps an automatic rollback from starting
old code on newer files. All data is exclusive by default. `logs_and_caches: shared` exempts logs and caches.

The key `x-stackd.volumes.shared` takes either a list or a boolean:

- A list, such as `shared: [/app/uploads]`, exempts those paths.
- `shared: true` exempts nothing. It says that replicas of one version can share their files, but not that old code can use the
  files that a newer version has written.

A mount that two versions can share still counts as data for placement and backups (`task_data`).
"""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.mounted_data import data_of
from stackd.engine.state.volumes.persistent_volumes import (
    is_folder,
    kept_volume_name,
    normalize_name,
    persistent_volumes,
    writable_folders,
)
from stackd.engine.state.volumes.slot_volumes import kept_copies, with_slot
from stackd.spec.stack import ServiceSettings, TaskSpec
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, MountKind, mount_kind, writes_to
from stackd.spec.volumes.shared_mounts import is_shareable


def exclusive_data(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> list[str]:
    """Return the paths in the container at which a service writes data that another of its versions must not use.

    Without `slot`, cover all replicas.
    """
    targets = {mount.target for mount in writable_folders(spec).values()}
    lasting = LASTING_VOLUMES
    if spec.lifecycle:  # under Compose's rules, unlike Swarm's, the next task gets the same anonymous volumes
        lasting = lasting | {MountKind.ANONYMOUS_VOLUME}
    targets.update(mount.target for mount in spec.container.mounts if writes_to(mount, lasting))
    # The spec lacks the image's `VOLUME` paths, which only the nodes report.
    targets.update(copy.target for copy in kept_copies(view, service, spec, slot))
    return sorted(target for target in targets if not is_shareable(service.settings, spec.container, target))


def exclusive_sources(view: View, service: Service, spec: TaskSpec) -> set[str]:
    """Return the volumes and host folders that a spec names at the paths of `exclusive_data`."""
    targets = exclusive_data(view, service, spec)
    return {normalize_name(mount.source) for mount in spec.container.mounts if mount.source and mount.target in targets}


def exclusive_copies(view: View, service: Service, spec: TaskSpec, slot: int) -> dict[str, bool]:
    """Return the names of one replica's `exclusive_data`, each with True if every node has its own copy.

    A volume with a `device` is named by that path, because a volume of another name can lead to the same files.
    """
    mounts = {mount.target: mount for mount in spec.container.mounts if mount.source}
    found = {}
    for target in exclusive_data(view, service, spec, slot):
        mount = mounts.get(target)
        if mount is None:
            found[kept_volume_name(service.id, service.name, slot, target)] = True
            continue
        names = [normalize_name(mount.source), *(data.name for data in data_of(mount, service.name))]
        name = with_slot(normalize_name(names[-1]), service.name, slot)
        found[name] = is_folder(name) or mount_kind(mount) is MountKind.LOCAL_VOLUME
    return found


def may_have_data(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return False if a quick look shows that a service has no `exclusive_data`."""
    return bool(spec.container.mounts or (spec.lifecycle and view.anonymous_volumes(service.name)))


def keeps_exclusive_volume(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> bool:
    """Return True if a replica keeps an anonymous volume that two versions can't share. Without `slot`, check all replicas."""
    copies = kept_copies(view, service, spec, slot)
    return any(not is_shareable(service.settings, spec.container, copy.target) for copy in copies)


def exclusive_volume_targets(settings: ServiceSettings, spec: TaskSpec) -> list[str]:
    """Return the container paths of the local named volumes that two versions can't share.

    Any such path makes an update stop-first (`replacement_order`). Unlike `exclusive_data`, this function counts read-only
    mounts, and leaves out host folders, anonymous volumes and network volumes.
    """
    names = persistent_volumes(spec)
    targets = (mount.target for mount in spec.container.mounts if mount.source in names)
    return [target for target in targets if not is_shareable(settings, spec.container, target)]
