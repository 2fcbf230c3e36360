"""Conversion of a simulated deployment into the output of `stackd plan`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import msgspec

from stackd.api.views import ChangeView, PlanStepView, PlanView, ServicePlanView, ViolationView, WarningView
from stackd.base.ids import ServiceId
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import DeployRevision, Rejected, StageContent
from stackd.engine.forecast import RUNNING, STOPPED, Forecast, ForecastEvent, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live
from stackd.engine.state.base_version import base_version
from stackd.engine.state.executor_choice import chosen_executor
from stackd.engine.state.model import Service
from stackd.engine.state.store import Store, View
from stackd.engine.state.task_state import TaskState
from stackd.manager import views
from stackd.manager.core.lookup import node_name
from stackd.manager.deploy.moved_tags import moved_tag_warnings, moved_tags
from stackd.manager.deploy.orphaned_volumes import orphan_warnings, orphaned_volumes
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.warnings import warnings_of
from stackd.spec.changes import changed_fields
from stackd.spec.redact import redact_values
from stackd.spec.stack import CONTAINER, Mount

MAX_STEPS_SHOWN = 500
"""Maximum number of task events (such as starts and stops) that `stackd plan` lists per service. A longer list adds no useful
information.
"""


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """Level of detail of the deployment preview that `stackd plan` prints.

    Without `values`, it hides passwords that exist only in the cluster. With `brief`, it lists the changes without simulating
    the rollout.
    """

    values: bool = True
    brief: bool = False


ALL = PlanOptions()


def make_plan(
    before: View,
    copy: Store,
    prepared: PreparedStacks,
    command: DeployRevision,
    abandoned: Callable[[], bool] = lambda: False,
    asked: PlanOptions = ALL,
) -> PlanView:
    """Simulate the deployment `command` and return the preview that `stackd plan` prints. `copy` is a writable copy of the
    cluster state `before`. Stops early if `abandoned` returns True.

    Neither argument may be the live state. This function runs in a thread, because it takes many seconds on a large cluster.
    """
    stage = StageContent(specs=prepared.specs, blobs=prepared.blobs)
    result = forecast(copy, (stage, command), before.now, abandoned=abandoned, ahead=not asked.brief)
    match next((reply for reply in result.replies if isinstance(reply, Rejected)), None):
        case Rejected() as refusal:
            return refused_plan(before, refusal, command.prune)
        case None:
            stacks = {stack.name for stack in command.stacks} | set(command.prune)
            moved = {one.service: one for one in moved_tags(before, prepared)}
            orphans = orphaned_volumes(before, prepared, command.prune)
            services = tuple(
                msgspec.structs.replace(one, moved_tag=moved[one.name].description) if one.name in moved else one
                for one in _service_plans(before, result, stacks, asked)
            )
            return PlanView(
                base_version=base_version(before),
                changes=any(plan.action != "unchanged" for plan in services),
                services=services,
                prune=command.prune,
                warnings=(
                    *orphan_warnings(orphans),
                    *moved_tag_warnings(moved.values()),
                    *(one for stack in command.stacks for one in warnings_of(result.view, stack.name)),
                    *_new_seeded_volumes(before, result.view, stacks),
                ),
                replaced_volumes=tuple(one.old.volume for one in orphans if one.replacement is not None),
            )


def refused_plan(view: View, refusal: Rejected, prune: tuple[str, ...] = ()) -> PlanView:
    """Return the preview of a deployment that the cluster would refuse."""
    return PlanView(
        base_version=base_version(view),
        changes=False,
        services=(),
        prune=prune,
        refused=refusal.message,
        refused_hint=refusal.hint,
        violations=tuple(ViolationView(**msgspec.structs.asdict(one)) for one in refusal.violations),
    )


def _new_seeded_volumes(before: View, after: View, stacks: set[str]) -> Iterator[WarningView]:
    """Yield a note for each writable directory of a git repository that this deployment turns into a volume."""
    old, new = _seeded_volumes(before, stacks), _seeded_volumes(after, stacks)
    for name in sorted(new.keys() - old.keys()):
        start = "is seeded once from the commit" if new[name].content else "starts empty"
        yield WarningView(
            message=f"{new[name].seeded_from} is writable, so it becomes the volume {name}, which {start}",
            hint="run `stackd import repo` on the checkout to see how to bring existing data along",
        )


def _seeded_volumes(view: View, stacks: set[str]) -> dict[str, Mount]:
    rows = (view.specs.get(service.spec) for service in _services(view, stacks).values())
    return {mount.source: mount for row in rows if row is not None for mount in row.spec.container.mounts if mount.seeded_from}


def _service_plans(before: View, result: Forecast, stacks: set[str], options: PlanOptions) -> list[ServicePlanView]:
    old, new = _services(before, stacks), _services(result.view, stacks)
    moments: dict[ServiceId, list[ForecastEvent]] = {}
    for moment in result.moments:
        moments.setdefault(moment.service_id, []).append(moment)
    return [
        _service_plan(before, result, old.get(name), new.get(name), moments, options)
        for name in sorted(old.keys() | new.keys())
    ]


def _services(view: View, stacks: set[str]) -> dict[str, Service]:
    """Return the stacks' services by name. Services that are being removed have released their names and are omitted."""
    return {row.name: row.submitted for stack in stacks for row in view.services_of_stack(stack) if not row.removing}


def _service_plan(
    before: View,
    result: Forecast,
    old: Service | None,
    new: Service | None,
    moments: dict[ServiceId, list[ForecastEvent]],
    options: PlanOptions,
) -> ServicePlanView:
    """Describe what a simulated deployment does to one service. `old` and `new` can be different services with the same name,
    because a change of mode (replicated, global) replaces the service.
    """
    services = list({service.id: service for service in (old, new) if service is not None})
    seen = sorted((moment for service in services for moment in moments.get(service, ())), key=lambda moment: moment.after)
    counts = Counter(moment.action for moment in seen)
    named = new or old
    assert named is not None
    changes = _changes(before, result.view, old, new, options.values)
    return ServicePlanView(
        name=named.name,
        stack=named.stack,
        action=_action(old, new, changes),
        changes=tuple(changes),
        steps=tuple(_step(result.view, named.name, moment) for moment in seen[:MAX_STEPS_SHOWN]),
        replaced=min(counts[RUNNING], counts[STOPPED]),
        created=counts[RUNNING],
        removed=counts[STOPPED],
        lowest_running=_lowest(before, result, named),
        wanted=views.desired_task_count(result.view, new) if new else 0,
        duration_seconds=round(max((result.settled_after.get(service, 0) for service in services), default=0) / SECOND, 1),
        placement=_placement(result.view, new.id) if new else {},
        blocked=_blocked(result, new) if new and not options.brief else "",
        waits=next((why.partition(" (")[0] for one in services if (why := result.waits.get(one))), ""),
        on_node_files=_on_node_files(result.view, new) if new else (),
    )


def _lowest(before: View, result: Forecast, service: Service) -> int:
    """Return the service's minimum number of running tasks during the rollout, or the current number if nothing changes."""
    running = sum(before.status_of(task.id).state is TaskState.RUNNING for task in before.tasks_of_service(service.id))
    return result.lowest.get(service.id, running)


def _blocked(result: Forecast, service: Service) -> str:
    """Return the reason why the service has not converged at the end of the simulated rollout, or ""."""
    _, converged, message = service_health(result.view, service)
    if converged:
        return ""
    return message if result.complete else f"still in progress at the end of the forecast: {message}"


def _action(old: Service | None, new: Service | None, changes: list[ChangeView]) -> str:
    if old is None:
        return "create"
    if new is None:
        return "remove"
    if not changes:
        return "unchanged" if old.iteration == new.iteration else "update"  # a job that reruns on every deployment
    return "scale" if all(change.field == "replicas" for change in changes) else "update"


def _changes(before: View, after: View, old: Service | None, new: Service | None, values: bool) -> list[ChangeView]:
    """Return the changed fields of a service. Created and removed services list none."""
    if old is None or new is None:
        return []
    old_spec = row.spec if (row := before.specs.get(old.spec)) else None
    new_spec = row.spec if (row := after.specs.get(new.spec)) else None
    if old_spec is not None and not values:
        old_spec = redact_values(old_spec, known=new_spec)
    changes = (*changed_fields(old.settings, new.settings), *changed_fields(old_spec, new_spec))
    return [ChangeView(field=field, before=was, after=will) for field, was, will in changes]


def _on_node_files(view: View, service: Service) -> tuple[str, ...]:
    """Return the host names of the nodes that would run the service's command as a plain host process, using the node's own
    filesystem instead of the service's image.
    """
    row = view.specs.get(service.spec)
    if row is None or chosen_executor(service, row.spec) == CONTAINER:
        return ()
    nodes = {task.node_id for task in view.tasks_of_service(service.id) if task.node_id and is_live(task)}
    statuses = [status for node in nodes if (status := view.node_statuses.get(node)) is not None]
    return tuple(sorted(one.description.hostname for one in statuses if "process" in one.description.executors))


def _step(after: View, service: str, moment: ForecastEvent) -> PlanStepView:
    node = node_name(after, moment.task.node_id)
    return PlanStepView(
        at_seconds=round(moment.after / SECOND, 2),
        action=moment.action,
        task=f"{service}.{moment.task.slot or node}",
        node=node,
        reason=moment.reason,
    )


def _placement(view: View, service: ServiceId) -> dict[str, int]:
    """Return the number of tasks per node at the end of the simulated rollout."""
    return dict(
        Counter(node_name(view, task.node_id) for task in view.tasks_of_service(service) if task.node_id and is_live(task))
    )
