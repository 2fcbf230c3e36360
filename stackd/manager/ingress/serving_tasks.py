"""The tasks behind a route, and their roles while they have different versions (design/routes). Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.ids import NodeId, SpecDigest
from stackd.engine.state.model import Task
from stackd.engine.state.routes.traffic import is_failing, relieved_moving_task, relieved_task
from stackd.engine.state.view import View
from stackd.ingress.desired_state import RouteBackend
from stackd.manager.core.lookup import node_name


class ServingTask(NamedTuple):
    """A task that accepts requests. `spec_version` orders the versions of its service."""

    backend: RouteBackend
    node_id: NodeId
    missing_ports: tuple[int, ...]
    spec: SpecDigest
    spec_version: int


def serving_task(view: View, task: Task, address: str) -> ServingTask:
    """Describe a task that proxies reach at `address`."""
    service = view.services.get(task.service_id)
    backend = RouteBackend(
        task=task.id,
        address=address,
        is_canary=task.is_canary,
        relieves=relieved_task(view, task),
        also_relieves=relieved_moving_task(view, task),
        is_failing=is_failing(view, task),
        has_passed_check=_has_passed_check(view, task),
        node=task.node_id,
        name=f"{service.name}.{task.slot or node_name(view, task.node_id)}" if service is not None else "",
        release=_release_number(view, service.stack, task) if service is not None else 0,
    )
    return ServingTask(backend, task.node_id, view.status_of(task.id).missing_ports, task.spec, task.spec_version)


def _release_number(view: View, stack: str, task: Task) -> int:
    """Return the number of the release that brought a task's version, or 0 if none did, or the history has lost it."""
    return next((release.number for release in view.stored_releases(stack) if release.revision == task.revision), 0)


def _has_passed_check(view: View, task: Task) -> bool:
    """Return True if a serving task has passed `x-stackd.ready`, or has a health check, without which it wouldn't serve."""
    status = view.status_of(task.id)
    if status.answer is not None and status.answer.passes:
        return True
    return bool(status.check_interval_ns)


def with_versions(tasks: Sequence[ServingTask]) -> tuple[RouteBackend, ...]:
    """Return the backends of one route, and mark those that don't have the newest version among them."""
    if not tasks:
        return ()
    newest = max(tasks, key=lambda task: task.spec_version).spec
    return tuple(replace(task.backend, is_outdated=task.spec != newest) for task in tasks)
