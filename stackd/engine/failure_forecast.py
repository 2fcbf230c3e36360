"""Simulations that predict what happens to a cluster if the tasks of a new release crash, or if a node is lost."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from stackd.base.ids import NodeId, ServiceId, SpecDigest
from stackd.base.time import HOUR, SECOND, Duration, Instant
from stackd.engine.admit.inputs import Input, ReportNode, UpdateNode
from stackd.engine.forecast import Forecast, ForecastRun, TaskTimings
from stackd.engine.state.model import Service, Task
from stackd.engine.state.store import Store
from stackd.engine.state.task_state import Step, TaskState
from stackd.engine.state.values import SYSTEM, Availability, NodeState
from stackd.engine.state.view import View

CRASH_AFTER = Duration(1 * SECOND)
"""Time after its start at which a crashing task is assumed to exit."""

QUIET_TIME = Duration(15 * SECOND)
"""Time without progress of a rollout after which a crash forecast ends. A crash loop never ends by itself."""

DEPENDENCY_TIME = Duration(60 * SECOND)
"""The same while an update waits for a dependency, such as a migration job."""

CRASH_HORIZON = Duration(1 * HOUR)


class _CrashRun(ForecastRun):
    """A simulated deployment in which every task with a `crashing` spec fails. With a health check, it fails before it counts
    as running.
    """

    def __init__(self, store: Store, crashing: Mapping[ServiceId, SpecDigest]) -> None:
        super().__init__(store, store.view.now, TaskTimings())
        self._crashing = crashing
        self._stacks = {row.stack for service in crashing if (row := store.view.services.get(service)) is not None}

    def _outcome(self, task: Task, operation: Step) -> tuple[TaskState, Duration] | None:
        crashes = self._crashing.get(task.service_id) == task.spec
        if crashes and (operation is Step.WAIT or (operation is Step.START and self._check_interval(task))):
            return TaskState.FAILED, CRASH_AFTER
        return super()._outcome(task, operation)

    def _is_over(self, now: Instant) -> bool:
        view = self._store.view
        services = [row for stack in self._stacks for row in view.services_of_stack(stack)]
        busy_until = max((self._start, *(_next_progress(view, service) for service in services)))
        quiet_time = DEPENDENCY_TIME if any(service.next is not None for service in services) else QUIET_TIME
        return now - busy_until > quiet_time or now - self._start > CRASH_HORIZON


def _next_progress(view: View, service: Service) -> int:
    """Return when a service's rollout last made progress, or when its update delay ends."""
    rollout = view.rollouts.get(service.id)
    return max(rollout.started_at, rollout.progress_at, *rollout.not_before) if rollout is not None else 0


def forecast_crash(
    store: Store,
    inputs: Sequence[Input],
    crashing: Mapping[ServiceId, SpecDigest],
    abandoned: Callable[[], bool] = lambda: False,
) -> Forecast:
    """Predict the state after the deployment in `inputs` if the given new spec of each service crashes. `store` is modified."""
    return _CrashRun(store, crashing).run(inputs, abandoned)


def forecast_node_loss(
    store: Store, node: NodeId, abandoned: Callable[[], bool] = lambda: False, *, drain: bool = False
) -> Forecast:
    """Predict the state after `node` goes down, or is drained. `store` is modified, and may be the result of a forecast."""
    given: Input = ReportNode(id=node, state=NodeState.DOWN)
    if drain:
        given = UpdateNode(id=node, availability=Availability.DRAIN, forces_drain=True, principal=SYSTEM)
    return ForecastRun(store, store.view.now, TaskTimings(), seed=b"node loss").run((given,), abandoned)


def working_tasks(view: View, service: ServiceId, *, not_on: NodeId | None = None, crashing: Collection[str] = ()) -> int:
    """Count the running tasks of a service, except those on the node `not_on` and those with a `crashing` spec. A task on a
    node that is down keeps its last reported state, and doesn't count either.
    """
    return sum(
        view.status_of(task.id).state is TaskState.RUNNING
        and task.node_id != not_on
        and task.spec not in crashing
        and (node := view.node_statuses.get(task.node_id)) is not None
        and node.state is not NodeState.DOWN
        for task in view.each_task_of_service(service)
    )
