"""The part of Compose's life cycle that both executors share (design/stack-files), and the choice of kept volumes."""

from __future__ import annotations

import logging
import os
import posixpath
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.base import TaskContext, with_container
from stackd.engine.state.values.layers import is_in_any
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.spec.stack import Mount, MountType
from stackd.spec.stack.hostnames import has_generated_hostname
from stackd.spec.volumes.anonymous_volumes import Keeping, keeping_of

log = logging.getLogger(__name__)


def kills_unhealthy(context: TaskContext) -> bool:
    return not context.spec.keeps_unhealthy


def service_names(context: TaskContext) -> str:
    """Return the names of its service that lead a task to itself, as the end of a line of /etc/hosts.

    A health check by that name would otherwise pass by reaching the old task.
    """
    task = context.assignment
    return f" {task.service.removeprefix(f'{task.stack}_')} {task.service}" if context.spec.lifecycle else ""


def with_hostname(context: TaskContext, hostname: str) -> TaskContext:
    """Return the task with a host name, unless its spec gives it one: its own, the host's or another service's."""
    if not hostname or not has_generated_hostname(context.spec):
        return context
    return with_container(context, replace(context.spec.container, hostname=hostname))


def may_keep_volumes(context: TaskContext, directory: Path | None) -> bool:
    """Return False if a task gets no kept anonymous volume, whatever its image declares."""
    task = context.assignment
    if context.spec.lifecycle or task.is_single:
        return True
    return directory is not None and any(directory.glob(f"{task.service}.{task.slot}.*"))


def kept_volume(context: TaskContext, target: str, directory: Path | None) -> str:
    """Return the name of the kept volume that a new task gets for its anonymous volume at `target`, or "" for a fresh one.

    `directory` has the node's volumes. It is None if the daemon can't read them, and so can't tell whether one is written to.
    """
    task = context.assignment
    spec = context.spec
    if task.is_canary or (not spec.lifecycle and is_in_any(target, task.disposable_paths)):
        return ""
    name = kept_volume_name(task.service_id, task.service, task.slot, target)
    path = posixpath.normpath(target)
    keeping = keeping_of(spec, path, is_single=task.is_single, has_compose_restart=task.has_compose_restart)
    if keeping is Keeping.ALWAYS:
        return name
    if directory is None:
        return name if spec.lifecycle or keeping is Keeping.ONCE_FILLED else ""
    return name if os.path.lexists(directory / name) else ""


def with_kept_volumes(context: TaskContext, mounts: Iterable[Mount], directory: Path) -> tuple[Mount, ...]:
    return tuple(
        replace(mount, source=kept_volume(context, mount.target, directory)) if is_anonymous(mount) else mount
        for mount in mounts
    )


def is_anonymous(mount: Mount) -> bool:
    return mount.type is MountType.VOLUME and not mount.source


def make_way(directory: Path, name: str, spare_name: str, successor: Path) -> None:
    """Pass a kept volume's mark to the folder `successor`, which is about to take its name. Raises OSError.

    Two tasks of a replica have data of their own only if the first wrote its first file after the second had started.
    """
    log.warning("setting aside an older copy of an anonymous volume: volume=%s as=%s", name, spare_name)
    for entry in (directory / name).glob("stackd-*"):
        entry.rename(successor / entry.name)
    (directory / name).rename(directory / spare_name)
