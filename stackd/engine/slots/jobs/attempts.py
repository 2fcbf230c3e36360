"""Read-only queries about the attempts of a job that a change must not interrupt (design/sources).

If a long pull ends just as a change replaces the task, the program is stopped in its first moments.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.fence import fence_end
from stackd.engine.slots.slots import is_down
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import DependencyCondition

PULL_PATIENCE = Duration(10 * SECOND)
"""Time for which a task that was last seen being prepared is assumed to have started. After it, the task is taken to be waiting
for its image, and a change may replace it.
"""


def running_attempts(view: View, job: Service) -> Iterator[Task]:
    """Yield the tasks of a job's current iteration whose program may be running."""
    tasks = view.each_task_of_service(job.id)
    return (task for task in tasks if task.iteration == job.iteration and may_be_running(view, task))


def may_be_running(view: View, task: Task) -> bool:
    """Return True unless a task's program is known not to run. A node starts the program first, and reports that later."""
    status = view.status_of(task.id)
    if status.state < TaskState.ASSIGNED or task.desired is TaskState.READY or is_down(view, task):
        return False
    if status.state >= TaskState.STARTING:
        return True
    until = _patience_end(view, task)
    return not status.error and not (until and view.has_passed(until))


def next_review(view: View, attempts: Iterable[Task]) -> Instant:
    """Return the first time at which one of `attempts` ceases to count as running without a report, or 0."""
    return min(filter(None, (fence_end(view, one) or _patience_end(view, one) for one in attempts)), default=Instant(0))


def _patience_end(view: View, task: Task) -> Instant:
    status, node = view.status_of(task.id), view.node_statuses.get(task.node_id)
    if status.state is not TaskState.PREPARING or node is None or node.state is not NodeState.READY:
        return Instant(0)
    return after(max(status.at, node.at), PULL_PATIENCE)


def is_awaited(view: View, job: Service) -> bool:
    """Return True if some service depends on the completion of a job, which makes the job a migration."""
    return any(
        one.condition is DependencyCondition.COMPLETED and f"{job.stack}_{one.service}" == job.name
        for row in view.dependents_of(job)
        for one in (*row.settings.depends_on, *row.submitted.settings.depends_on)
    )


def is_migration(view: View, job: Service) -> bool:
    """Return True for a deployed job for whose end a service or a change waits."""
    return job.is_deployed_job and not job.is_shutting_down and (is_finishing(job) or is_awaited(view, job))


def is_protected(view: View, service: Service) -> bool:
    """Return True for a job that deployments start, unless it is a smoke test: one that runs on each deployment, and that
    nothing awaits. A job that already holds up a change stays protected.
    """
    return service.is_deployed_job and (is_finishing(service) or not service.settings.each_deploy or is_awaited(view, service))


def is_finishing(service: Service) -> bool:
    """Return True for a deployed job whose change or removal waits for its running attempts."""
    return service.is_deployed_job and (service.keeps_serving if service.removing else service.next is not None)


def finishing_job(view: View, name: str) -> Service | None:
    """Return the removed job that had this name and is left to finish, or None."""
    return next((row for row in view.removed_services() if row.name == name and is_finishing(row)), None)


def migrations_using(view: View, service: Service, before_version: int) -> Iterator[Service]:
    """Yield the migrations that depend on a service, such as their database, and have been running since `before_version`. A
    later retry doesn't count, or a migration that keeps failing would block the repair of its database.
    """
    for job in view.dependents_of(service):
        if is_migration(view, job) and any(task.version < before_version for task in running_attempts(view, job)):
            yield job
