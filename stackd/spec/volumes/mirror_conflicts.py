"""The settings that rule out a mirror, because the service couldn't start on the other node with all its data."""

from __future__ import annotations

import posixpath
from collections.abc import Container, Iterator
from typing import NamedTuple

from stackd.spec.nodes import shortened
from stackd.spec.stack import Mount, ServiceMode, ServiceSettings, TaskSpec, WhenLost
from stackd.spec.stack.service import HostFolders, LogsAndCaches
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS

MIRROR_CONFLICT = "spec.mirror.conflict"

MIRROR_KEY = "x-stackd.volumes.mirror"


class MirrorConflict(NamedTuple):
    """The reason why a service can't use a mirror, and the change that would allow it. `target` names the mount, if any."""

    reason: str
    remedy: str
    target: str = ""


def mirror_conflicts(spec: TaskSpec, settings: ServiceSettings, external: Container[str]) -> Iterator[MirrorConflict]:
    """Yield the reasons why a service can neither ask for a mirror nor share one. The volumes `external` aren't stackd's."""
    if settings.mode in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB):
        yield MirrorConflict("it is global, and so runs on every node", "use mode: replicated")
    if settings.when_lost is not WhenLost.WAIT:
        reason = f"`when_lost: {settings.when_lost}` would replace the data that the second copy has"
        yield MirrorConflict(reason, "give this service `x-stackd: {volumes: {when_lost: wait}}`")
    for mount in spec.container.mounts:
        if (conflict := _mount_conflict(mount, settings, external)) is not None:
            yield conflict._replace(target=mount.target)
    if settings.mirror_bytes and not any(mount_kind(mount) in _NAMED for mount in spec.container.mounts):
        yield MirrorConflict("it has no named volume", "put its data into a named volume")


_NAMED = (MountKind.LOCAL_VOLUME, MountKind.REMOTE_VOLUME, MountKind.TASK_VOLUME, MountKind.CLUSTER_VOLUME)


def _mount_conflict(mount: Mount, settings: ServiceSettings, external: Container[str]) -> MirrorConflict | None:
    kind = mount_kind(mount)
    source = shortened(mount.source)
    if kind is MountKind.DATA_FOLDER and not mount.read_only and not _may_stay_behind(mount, settings):
        return MirrorConflict(f"the host folder {source} would stay behind", "use a named volume, or mount it with `:ro`")
    if kind is MountKind.ANONYMOUS_VOLUME and posixpath.normpath(mount.target) not in settings.disposable_paths:
        return MirrorConflict(f"the anonymous volume at {shortened(mount.target)} would stay behind", "give it a name")
    if kind not in _NAMED:
        return None
    if "{{" in mount.source:
        return MirrorConflict(f"{source} stands for a separate volume for each replica", "use a name without a template")
    if kind is not MountKind.LOCAL_VOLUME or mount.driver_options:
        return MirrorConflict(f"the volume {source} has a driver or `driver_opts`", "use a plain named volume")
    if mount.source in external:
        return MirrorConflict(f"the volume {source} is external", "replace `external: true` with its `name:`")
    return None


def _may_stay_behind(mount: Mount, settings: ServiceSettings) -> bool:
    """Return True for a host folder that doesn't tie its tasks to a node."""
    if settings.host_folders is HostFolders.SYNCED:
        return True
    is_disposable = settings.logs_and_caches in (LogsAndCaches.DISPOSABLE, LogsAndCaches.SHARED)
    return is_disposable and posixpath.normpath(mount.target) in LOG_AND_CACHE_TARGETS
