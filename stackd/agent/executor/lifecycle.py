"""The part of Compose's life cycle that both executors share (docs/design/049-dialects.md). Pure."""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable

from msgspec.structs import replace

from stackd.agent.executor.base import TaskContext
from stackd.spec.stack import Mount, MountType


def kills_unhealthy(context: TaskContext) -> bool:
    return not context.spec.keeps_unhealthy


def service_names(context: TaskContext) -> str:
    """Return the names of its service that lead a task to itself, as the end of a line of /etc/hosts.

    A health check by that name would otherwise pass by reaching the old task.
    """
    task = context.assignment
    return f" {task.service.removeprefix(f'{task.stack}_')} {task.service}" if context.spec.lifecycle else ""


def kept_volume(context: TaskContext, target: str) -> str:
    """Return the name under which the anonymous volume at `target` outlives its task, or "" if it doesn't.

    The name depends on the service's ID, so a service that is removed and deployed again starts empty.
    """
    task = context.assignment
    if not context.spec.lifecycle or task.is_canary:
        return ""
    digest = hashlib.sha256(f"{task.service_id} {posixpath.normpath(target)}".encode()).hexdigest()[:12]
    return f"{task.service}.{task.slot}.{digest}"


def with_kept_volumes(context: TaskContext, mounts: Iterable[Mount]) -> tuple[Mount, ...]:
    return tuple(
        replace(one, source=kept_volume(context, one.target)) if one.type is MountType.VOLUME and not one.source else one
        for one in mounts
    )
