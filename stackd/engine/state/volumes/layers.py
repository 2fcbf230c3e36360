"""Decides which files in a container's writable layer deserve a warning (design/volumes).

A program that stores data outside any volume loses the data when its container is replaced. Nodes look for such folders,
and send a `LayerReport`. The dispatcher asks `layer_owner` which tasks the nodes should examine. Warnings and the scheduler
read `wanted_folders`, and `stackd cp` reads `rescuable_folders`.

A report's `owner` is a time that serves as an ID: the creation time of the stack, or of the service if it has no stack. If
`shop` is removed and deployed again, the new stack has another time, so the reports about the old stack no longer count.
"""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.state.model import Service
from stackd.engine.state.values.layers import DataFolder, LayerReport, is_in_any, without_disposable
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import writable_mounts
from stackd.engine.state.volumes.stack_data import is_rehearsal_copy
from stackd.spec.stack import ServiceMode

_NO_OWNER = Instant(0)


def layer_owner(view: View, service: Service) -> Instant:
    """Return the `LayerReport.owner` for a service's tasks, or 0 if their files aren't meant to last."""
    if service.iteration or service.runs is not None:  # any job has an iteration; scheduled and manual jobs also have `runs`
        return _NO_OWNER
    return _owner(view, service.stack, service.name)


def is_single(view: View, service: Service) -> bool:
    """Return True if a service has at most one replica, whose files are meant to last."""
    if service.settings.mode is not ServiceMode.REPLICATED or service.settings.replicas > 1 or service.one_off is not None:
        return False
    stack = view.stacks.get(service.stack)  # the data of a removed stack stays
    return stack is None or (stack.preview is None and not is_rehearsal_copy(view, stack.name))


def _owner(view: View, stack_name: str, service_name: str) -> Instant:
    """Return the creation time of a stack, or of a service without a stack. Return 0 if it is gone or temporary."""
    if not stack_name:
        service = view.service_named(service_name)
        return _NO_OWNER if service is None else service.created_at
    stack = view.stacks.get(stack_name)
    if stack is None:
        return _NO_OWNER
    if stack.preview is not None or is_rehearsal_copy(view, stack_name):
        return _NO_OWNER
    return stack.created_at


def wanted_folders(view: View, layer: LayerReport) -> list[DataFolder]:
    """Return the folders of a report, unless its stack is gone or `volumes.disposable` lists them."""
    if layer.owner != _owner(view, layer.stack, layer.service):
        return []
    service = view.service_named(layer.service)
    if service is None:  # the service may only have been renamed, so its files still matter
        return list(layer.folders)
    return list(without_disposable(layer.folders, service.settings.disposable_paths))


def mounted_paths(view: View, service_name: str) -> list[str]:
    """Return the paths at which a service's next task or one-off command can keep files."""
    service = view.service_named(service_name)
    if service is None:
        return []
    stored = view.specs.get(service.spec)
    if stored is None:
        return []
    return [mount.target for mount in writable_mounts(stored.spec)]


def rescuable_folders(view: View, layer: LayerReport) -> tuple[str, ...]:
    """Return the folders whose warning ends if a user copies them out of the container now.

    While the service has no mount that could take the files, the warning must stay.
    """
    if view.service_named(layer.service) is None:  # a removed service has no mount to wait for
        return tuple(folder.path for folder in layer.folders)
    mounted = mounted_paths(view, layer.service)
    if not mounted:
        return ()
    # Normally a mount must cover the folder. But if the image has code there (`has_program`), as in `/app`, a volume would hide
    # the code of later releases. The warning tells the user to move such data to another path, so any writable mount counts.
    return tuple(folder.path for folder in layer.folders if folder.has_program or is_in_any(folder.path, mounted))
