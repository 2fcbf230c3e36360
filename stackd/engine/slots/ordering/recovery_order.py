"""Excuses the failures of a task whose `service_healthy` dependency isn't healthy yet, as after a reboot (semantics 9).

The restart doesn't wait for the dependency, because the service may work without it, or with some of its replicas.
"""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.slots.ordering.start_order import desired_task_count
from stackd.engine.slots.readiness import healthy_at, is_running_and_healthy
from stackd.engine.slots.restart_policy import restart_policy_of
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.restart_rules import SHORT_RUN
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import DependencyCondition


def is_failure_excused(view: View, service: Service, task: Task) -> bool:
    """Return True if a task's failure doesn't count against `max_attempts`, because a dependency wasn't healthy shortly before.

    A job's failures always count: a migration that brings its database down must not be repeated for ever.
    """
    status = view.status_of(task.id)
    if service.iteration or not status.has_failed or not restart_policy_of(view, task).max_attempts:
        return False
    # A program may give up on its connection only after the dependency has come back.
    started_at = max(task.created_at, task.gate.not_before if task.gate else 0, status.running_at)
    since = Instant(max(started_at, status.at - SHORT_RUN))
    names = (need.service for need in service.settings.depends_on if need.condition is DependencyCondition.HEALTHY)
    dependencies = filter(None, (view.service_named(f"{service.stack}_{name}") for name in names))
    return not all(_is_healthy_since(view, dependency, since) for dependency in dependencies)


def _is_healthy_since(view: View, service: Service, since: Instant) -> bool:
    healthy = 0
    for task in view.each_task_of_service(service.id):
        node = view.node_statuses.get(task.node_id)
        if node is None or node.state is not NodeState.READY:
            continue  # after a power cut, the task's last report may be out of date
        if is_live(task) and is_running_and_healthy(view, task):
            at = healthy_at(view, service, task)
            healthy += at is not None and at <= since
    return healthy >= desired_task_count(view, service)
