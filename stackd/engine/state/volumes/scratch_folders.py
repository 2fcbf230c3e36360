"""Decides which host folders may come back on a blank disk, as a cloud's instance storage does after a stop (design/volumes).

A folder that is both empty and on another filesystem normally counts as lost data, and its node refuses to start the task.
A folder that is mounted at `/tmp` or `/var/tmp` needs its disk, but not its content. The same holds for the folders of a
service with `when_lost: empty`. `copies.expected_copies` tells the node so in advance, because a task that the node has refused
once might never be restarted.
"""

from __future__ import annotations

import posixpath

from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import protected_folders
from stackd.engine.state.volumes.persistent_volumes import is_folder, normalize_name
from stackd.engine.state.volumes.task_data import users_of
from stackd.spec.stack import WhenLost
from stackd.spec.stack.loose_pins import HOST_FOLDERS
from stackd.spec.stack.service import HostFolders

SCRATCH_TARGETS = frozenset({"/tmp", "/var/tmp"})


def accepts_blank_disk(view: View, copy: Volume) -> bool:
    """Return True if a host folder has users, and all of them can do without its content."""
    if not is_folder(copy.name):
        return False
    names = {holder.service for holder in users_of(view, copy)}
    services = filter(None, map(view.service_named, names))
    return bool(names) and all(_is_scratch_for(view, service, copy.name) for service in services)


def _is_scratch_for(view: View, service: Service, path: str) -> bool:
    """Return True if a service can do without the content of a host folder. A folder with backups is always needed."""
    stored = view.specs.get(service.spec)
    if stored is None or path in protected_folders(view, service, stored.spec):
        return False
    if service.settings.when_lost is WhenLost.EMPTY:
        return True
    mounts = (mount for mount in stored.spec.container.mounts if normalize_name(mount.source) == path)
    targets = {posixpath.normpath(mount.target) for mount in mounts}
    return targets <= SCRATCH_TARGETS and not _is_pinned_by_file(view, service)


def _is_pinned_by_file(view: View, service: Service) -> bool:
    """Return True if the stack file itself sets `host_folders: local`. A default doesn't count."""
    if service.settings.host_folders is not HostFolders.LOCAL:
        return False
    stack = view.stacks.get(service.stack)
    # `loose_pins` lists the settings that come only from a default.
    return stack is None or (service.name, HOST_FOLDERS) not in stack.loose_pins
