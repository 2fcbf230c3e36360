"""Keeps `${PWD}/data` at `/data` in a stack that was deployed while an unset `$PWD` was empty (design/stack-files). No I/O.

It now means the project's folder, but the stack's data is where it was written. The stack's record lists these mounts among its
ignored keys, so they stay until the file names a path.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.model.services import Stack
from stackd.engine.state.values import IgnoredKey
from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.spec.compose.dialect import WORKING_DIRECTORY
from stackd.spec.env.interpolate import UNSET
from stackd.spec.stack import KeyEffect, Mount, MountType, ServiceSpec, TaskSpec


def kept_root_mounts(view: View, name: str, service: ServiceSpec) -> list[Mount]:
    """Return the service's `root_mounts` that its stack runs with. A new service gets them too, to see the same files."""
    stack = view.stacks.get(name)
    if not service.root_mounts or stack is None or not _had_empty_working_directory(stack):
        return []
    services = (deployed for version in PresentVersions(view, name).definitions() for deployed in version.services)
    mounts = (mount for deployed in services for mount in deployed.task.container.mounts)
    sources = {mount.source for mount in mounts if mount.type is MountType.BIND}
    return [mount for mount in service.root_mounts if mount.source in sources]


def _had_empty_working_directory(stack: Stack) -> bool:
    """Return False if the stack's earlier files are known to have written their paths out."""
    if stack.file_hazards is None or any(key.name == WORKING_DIRECTORY for key in stack.ignored_keys or ()):
        return True
    return any((hazard.code, hazard.subject) == (UNSET, WORKING_DIRECTORY) for hazard in stack.file_hazards)


def with_mounts(task: TaskSpec, kept: list[Mount]) -> TaskSpec:
    """Return `task` with the `kept` mounts in place of those that have their targets."""
    if not kept:
        return task
    by_target = {mount.target: mount for mount in kept}
    mounts = tuple(by_target.get(mount.target, mount) for mount in task.container.mounts)
    return replace(task, container=replace(task.container, mounts=mounts))


def record_of(service: str, mount: Mount) -> IgnoredKey:
    return IgnoredKey(service=service, name=WORKING_DIRECTORY, value=mount.source, effect=KeyEffect.REACH)
