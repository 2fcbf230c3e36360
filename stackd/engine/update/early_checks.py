"""Decides which tasks on Docker are checked before their first regular health check, and what a success means (design/051).

An early success says that a program is ready, but not that it lasts. So it makes a task RUNNING only if its version is proven:
it has converged, or the first batch of its update has passed a regular check and then the monitor period.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.levels import field_level
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.slots.readiness import has_health_check, is_proven
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.nodes.features import LEVEL_7_SPECS, LEVEL_9_SPECS
from stackd.engine.state.routes.port_targets import routed_targets
from stackd.engine.state.task_state import EarlyCheck, TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on
from stackd.engine.state.volumes.persistent_volumes import writable_mounts
from stackd.engine.state.volumes.slot_volumes import task_volumes
from stackd.engine.update.versions import earlier_version
from stackd.spec.stack import Healthcheck, TaskSpec

DEFAULT_INTERVAL = Duration(30 * SECOND)

SHORT_INTERVAL = Duration(2 * SECOND)
"""Regular checks that are at least this frequent leave too little to gain."""


def grant_early_checks(draft: Draft) -> None:
    """Set `early_check` of the tasks that this decision lets start on a node."""
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed(Task)))):
        if not _may_start(task) or _may_start(draft.former(Task, task.id)) or not _is_eligible(draft, task):
            continue
        service = draft.services.get(task.service_id)
        others = [other for other in draft.tasks_in_slots(task.service_id, {slot_key(task)}) if other.id != task.id]
        if service is None or draft.status_of(task.id).state >= TaskState.STARTING:
            continue
        ports: tuple[int, ...] = ()
        if _may_set_up_data(draft, task, others):
            ports = _proving_ports(draft, service, task)
            if not ports:
                continue
        rollout = active_rollout(draft, service)
        if is_proven(draft, service, task) and not (rollout and rollout.failed):
            draft.put(replace(task, early_check=EarlyCheck.RUN, early_check_ports=ports))
        elif not any(map(is_live, others)):  # an old task that still serves is the safer backend
            draft.put(replace(task, early_check=EarlyCheck.SERVE, early_check_ports=ports))


def expected_check_interval(spec: TaskSpec, of_image: Duration) -> Duration:
    """Return the first interval of a spec's health check, or 0 if it has none. `of_image` is the same for its image."""
    check = spec.container.healthcheck or Healthcheck(test=())
    default = DEFAULT_INTERVAL if has_health_check(spec) else Duration(0) if check.test else of_image
    return default and ((check.start_period_ns and check.start_interval_ns) or check.interval_ns or default)


def first_check_delay(view: View, task: Task, interval: Duration) -> Duration:
    """Return the least time for which a started task waits for the health check that makes it RUNNING."""
    if not interval or not runs_on_docker(view, task):
        return Duration(0)
    return Duration(SECOND) if task.early_check is EarlyCheck.RUN else interval


def _may_start(task: Task | None) -> bool:
    return task is not None and task.desired is TaskState.RUNNING and bool(task.node_id)


def runs_on_docker(view: View, task: Task) -> bool:
    node = view.node_statuses.get(task.node_id)
    return node is not None and "docker" in node.description.executors


def _is_eligible(view: View, task: Task) -> bool:
    """Return True if a task's node can make early checks, and its spec doesn't set the pace of its first checks itself."""
    node, row = view.node_statuses.get(task.node_id), view.specs.get(task.spec)
    if node is None or row is None or not runs_on_docker(view, task) or LEVEL_7_SPECS not in node.description.features:
        return False
    if 0 < view.status_of(task.id).check_interval_ns <= SHORT_INTERVAL:
        return False
    check = row.spec.container.healthcheck
    return check is None or not (check.start_interval_ns or 0 < check.interval_ns <= SHORT_INTERVAL)


def _proving_ports(view: View, service: Service, task: Task) -> tuple[int, ...]:
    """Return the ports whose opening shows that a task has set up its data: those of its routes, if its node can await them."""
    node = view.node_statuses.get(task.node_id)
    if node is None or LEVEL_9_SPECS not in node.description.features:
        return ()
    if not view.supports(field_level(Task, "early_check_ports")):
        return ()
    version = replace(service, spec=task.spec, settings=(earlier_version(service, task) or service).settings)
    return tuple(sorted(routed_targets(view, version)))


def _may_set_up_data(view: View, task: Task, others: list[Task]) -> bool:
    """Return True if a task writes to a mount on which its replica hasn't run yet. A database then starts a temporary server,
    which passes health checks.
    """
    spec = spec_of(view, task.spec)
    if not (mounts := writable_mounts(spec)):
        return False
    if not all(mount.source for mount in mounts):
        return True  # an anonymous volume is new each time
    created = [copy_on(view, name, task.node_id).since or view.now for name in task_volumes(view, task)]
    since = max(created, default=Instant(1))
    earlier = (other for other in others if other.node_id == task.node_id and view.status_of(other.id).running_at >= since)
    return not any(mounts <= writable_mounts(spec_of(view, other.spec)) for other in earlier)
