"""The part of Compose's life cycle that both executors share (design/stack-files). Pure.

Kept anonymous volumes don't become named ones, because many are caches, and each would keep its task from leaving a lost node.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.agent.executor.base import TaskContext
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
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
    """Return the name under which the anonymous volume at `target` outlives its task, or "" if it doesn't."""
    task = context.assignment
    is_kept = context.spec.lifecycle and not task.is_canary
    return kept_volume_name(task.service_id, task.service, task.slot, target) if is_kept else ""


def anonymous_targets(context: TaskContext, mounts: Iterable[Mount]) -> tuple[str, ...]:
    """Return the targets of those mounts that are kept anonymous volumes."""
    targets = (one.target for one in mounts if one.type is MountType.VOLUME and not one.source)
    return tuple(target for target in targets if kept_volume(context, target))


def with_kept_volumes(context: TaskContext, mounts: Iterable[Mount]) -> tuple[Mount, ...]:
    return tuple(
        replace(one, source=kept_volume(context, one.target)) if one.type is MountType.VOLUME and not one.source else one
        for one in mounts
    )
