"""Conversion of a simulated deployment into the output of `stackd plan`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from stackd.api.views import ChangeView, PlanStepView, PlanView, ServicePlanView, ViolationView, WarningView
from stackd.base.ids import ServiceId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import AnyDeployment, Rejected, StageContent
from stackd.engine.failure_forecast import working_tasks
from stackd.engine.forecast import CREATED, RUNNING, STOPPED, Forecast, ForecastEvent, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Service
from stackd.engine.state.releases.base_version import base_version
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.store import Store, View
from stackd.manager import views
from stackd.manager.core.lookup import node_name
from stackd.manager.deploy.blocked_placements import blocked_placement_warnings
from stackd.manager.deploy.moved_tags import left_behind_warnings, moved_tag_warnings, moved_tags
from stackd.manager.deploy.orphaned_volumes import orphan_warnings, orphaned_volumes
from stackd.manager.deploy.plan_changes import (
    ReadArchive,
    file_changes,
    redacted_changes,
    spec_changes,
    spec_of,
    without_file_contents,
)
from stackd.manager.deploy.plan_failures import crash_outcomes, new_loss_warnings
from stackd.manager.deploy.plan_ports import proxy_port_warnings
from stackd.manager.deploy.plan_requests import describe_readiness, describe_requests
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.images.image_lookups import lookup_warnings
from stackd.manager.views.nodes.members import member_warnings
from stackd.manager.views.releases.canaries import describe_planned_canary
from stackd.manager.views.releases.rejected_values import rejected_value_warnings
from stackd.manager.views.routes.ingress import wildcard_warnings
from stackd.manager.views.services.runs import planned_times
from stackd.manager.views.stacks.warnings import warnings_of
from stackd.manager.views.volumes.data_warnings import planned_data_warnings
from stackd.manager.views.volumes.host_groups import placement_warnings
from stackd.manager.views.volumes.volume_options import changed_option_warnings
from stackd.spec.diff.changes import changed_fields
from stackd.spec.stack import CONTAINER, Mount
from stackd.spec.stack.redact import redact_values

MAX_STEPS_SHOWN = 500
"""Maximum number of task events (such as starts and stops) that `stackd plan` lists per service. A longer list adds no useful
information.
"""


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """Level of detail of the deployment preview that `stackd plan` prints.

    Without `values`, it hides passwords that exist only in the cluster. With `brief`, it lists the changes without simulating
    the rollout. With `failures`, it also predicts a crash of the release and the loss of a node.
    `sign` returns the digest of the plan's effect.
    """

    values: bool = True
    brief: bool = False
    failures: bool = False
    read_archive: ReadArchive = lambda _digest: None
    sign: Callable[[object], str] = lambda _effect: ""
    now: Instant = Instant(0)
    """The time from which the upcoming runs of scheduled jobs are listed. The cluster state's timestamp can't be used, because
    it doesn't advance in an idle cluster.
    """


ALL = PlanOptions()


def make_plan(
    before: View,
    copy: Store,
    prepared: PreparedStacks,
    command: AnyDeployment,
    abandoned: Callable[[], bool] = lambda: False,
    asked: PlanOptions = ALL,
) -> PlanView:
    """Simulate the deployment `command` and return the preview that `stackd plan` prints. `copy` is a writable copy of the
    cluster state `before`. Stops early if `abandoned` returns True.

    Neither argument may be the live state. This function runs in a thread, because it takes many seconds on a large cluster.
    """
    stage = StageContent(specs=tuple(row for row in prepared.specs if row.digest not in before.specs), blobs=prepared.blobs)
    start = copy.fork() if asked.failures else None
    result = forecast(copy, (stage, command), before.now, abandoned=abandoned, ahead=not asked.brief)
    if (refusal := next((reply for reply in result.replies if isinstance(reply, Rejected)), None)) is not None:
        return refused_plan(before, refusal, command.prune)
    after, stacks = result.view, {stack.name for stack in command.stacks} | set(command.prune)
    touched = tuple(one for one in command.stacks if before.stacks.get(one.name) != after.stacks.get(one.name))
    moved = {one.service: one for one in moved_tags(before, prepared)}
    orphans = orphaned_volumes(before, prepared, command.prune)
    services = _service_plans(before, result, stacks, asked, from_source=bool(command.source))
    changed = {one.name: one for one in services if one.action != "unchanged"}
    crashes: dict[str, str] = {}
    losses: Iterable[WarningView] = ()
    if start is not None and changed:
        crashes = crash_outcomes(start, (stage, replace(command, stacks=touched)), after, abandoned)
        losses = new_loss_warnings(start, copy, changed, abandoned)
    return PlanView(
        base_version=base_version(before),
        known_level=FEATURE_LEVEL,
        changes=bool(changed or command.prune),
        services=tuple(
            replace(
                one, moved_tag=moved[one.name].description if one.name in moved else "", if_crashes=crashes.get(one.name, "")
            )
            for one in services
        ),
        prune=command.prune,
        warnings=(
            *orphan_warnings(orphans),
            *rejected_value_warnings(after, (stack.name for stack in touched), command.label),
            *_rename_warnings(services),
            *lookup_warnings(after, prepared.lookups, stacks),
            *left_behind_warnings(before, prepared, moved),
            *moved_tag_warnings(moved.values()),
            *(one for stack in (touched if command.source else command.stacks) for one in warnings_of(after, stack.name)),
            *wildcard_warnings(after, {stack.name for stack in (touched if command.source else command.stacks)}),
            *changed_option_warnings(before, after, (one.name for one in touched)),
            *_new_seeded_volumes(before, after, stacks),
            *placement_warnings(before, after, {one.stack for one in changed.values()}),
            *blocked_placement_warnings(after, changed),
            *proxy_port_warnings(after, changed),
            *member_warnings(before, after, list(changed)),
            *planned_data_warnings(before, after, {stack.name for stack in (touched if command.source else command.stacks)}),
            *losses,
        ),
        replaced_volumes=tuple(one.old.volume for one in orphans if one.replacement is not None),
        digest=asked.sign([_effect(before, after, one) for one in changed.values()]),
    )


def _effect(before: View, after: View, plan: ServicePlanView) -> object:
    """Return what a deployment does to a service, leaving out node placement and timing, because unrelated deployments can
    change those.
    """
    old, new = (row.submitted if (row := view.service_named(plan.name)) else None for view in (before, after))
    changes = _changes(before, after, old, new, values=True, from_source=True)
    return plan.name, plan.action, [(one.field, one.before, one.after) for one in changes], bool(plan.blocked)


def _rename_warnings(services: Iterable[ServicePlanView]) -> Iterator[WarningView]:
    """Yield a warning for each service that is removed while one of the same name is created in another stack."""
    named = [(one.name.removeprefix(f"{one.stack}_"), one) for one in services if not one.is_job]
    created = {name: one.name for name, one in named if one.action == "create"}
    for name, one in named:
        if one.action == "remove" and one.removed and name in created:
            hint = f"if this renames the stack, set `name: {one.stack}` in its file to keep it running"
            yield WarningView(message=f"downtime: {one.name} stops without waiting for {created[name]} to run", hint=hint)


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
            hint="run `stackd import repo` on the checkout to see how to copy existing data into the volume",
        )


def _seeded_volumes(view: View, stacks: set[str]) -> dict[str, Mount]:
    rows = (view.specs.get(service.spec) for service in _services(view, stacks).values())
    return {mount.source: mount for row in rows if row is not None for mount in row.spec.container.mounts if mount.seeded_from}


def _service_plans(
    before: View, result: Forecast, stacks: set[str], options: PlanOptions, *, from_source: bool
) -> list[ServicePlanView]:
    old, new = _services(before, stacks), _services(result.view, stacks)
    moments: dict[ServiceId, list[ForecastEvent]] = {}
    for moment in result.moments:
        moments.setdefault(moment.service_id, []).append(moment)
    return [
        _with_changes(
            _service_plan(before, result, old.get(name), new.get(name), moments, options),
            before,
            result.view,
            (old.get(name), new.get(name)),
            options,
            from_source=from_source,
        )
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
    lowest = _lowest(before, result, named)
    successors = [one.task for one in seen if one.action == RUNNING] if counts[STOPPED] and new and not new.iteration else []
    return ServicePlanView(
        name=named.name,
        stack=named.stack,
        action=_action(old, new),
        changes=(),
        steps=tuple(_step(result.view, named.name, moment) for moment in seen[:MAX_STEPS_SHOWN]),
        replaced=min(counts[RUNNING], counts[STOPPED]),
        created=counts[RUNNING],
        removed=counts[STOPPED],
        lowest_running=lowest,
        wanted=views.desired_task_count(result.view, new) if new else 0,
        duration_seconds=round(max((result.settled_after.get(service, 0) for service in services), default=0) / SECOND, 1),
        placement=_placement(result.view, new.id) if new else {},
        blocked=_blocked(result, new) if new and not options.brief else "",
        waits=next((why for one in services if (why := result.waits.get(one))), ""),
        next_runs=planned_times(new, options.now or before.now) if new else (),
        on_node_files=_on_node_files(result.view, new) if new else (),
        is_job=named.settings.mode in JOB_MODES,
        canary=describe_planned_canary(result.view, named, [one.task for one in seen if one.action == CREATED]),
        ready=describe_readiness(result.view, named, successors),
        requests=describe_requests(result.view, named, successors, has_gap=not lowest),
    )


def _lowest(before: View, result: Forecast, service: Service) -> int:
    """Return the service's minimum number of running tasks during the rollout, or the current number if nothing changes."""
    return result.lowest.get(service.id, working_tasks(before, service.id))


def _blocked(result: Forecast, service: Service) -> str:
    """Return the reason why the service has not converged at the end of the simulated rollout, or ""."""
    _, converged, message = service_health(result.view, result.view.services.get(service.id) or service)
    if converged or service.stop is not None:
        return ""
    return message if result.complete else f"still in progress at the end of the simulated rollout: {message}"


def _action(old: Service | None, new: Service | None) -> str:
    if old is None:
        return "create"
    if new is None:
        return "remove"
    if (old.spec, old.settings) == (new.spec, new.settings):
        return "unchanged" if old.iteration == new.iteration else "update"  # a job that reruns on every deployment
    return (
        "scale" if (old.spec, replace(old.settings, replicas=new.settings.replicas)) == (new.spec, new.settings) else "update"
    )


def _with_changes(
    plan: ServicePlanView,
    before: View,
    after: View,
    versions: tuple[Service | None, Service | None],
    options: PlanOptions,
    *,
    from_source: bool,
) -> ServicePlanView:
    """Add the changed fields and files to the plan of a service. Created and removed services list none."""
    old, new = versions
    if old is None or new is None or plan.action == "unchanged":
        return plan
    changes = _changes(before, after, old, new, values=options.values, from_source=from_source)
    was, will = spec_of(before, old), spec_of(after, new)
    if was is None or will is None:
        return replace(plan, changes=tuple(changes))
    if without_file_contents(was, will).container.mounts == will.container.mounts:
        changes = [one for one in changes if one.field != "container.mounts"]
    files = file_changes(before, after, was, will, options.read_archive, lines=options.values)
    return replace(plan, changes=tuple(changes), files=files)


def _changes(
    before: View, after: View, old: Service | None, new: Service | None, *, values: bool, from_source: bool
) -> list[ChangeView]:
    """Return the changed fields of a service. If `values` is False, hide the values that the caller didn't supply: the old
    ones, and also the new ones if they come from a git source.
    """
    if old is None or new is None:
        return []
    was, will = spec_of(before, old), spec_of(after, new)
    if values or was is None or will is None:
        fields = spec_changes(was, will)
    else:
        fields = redacted_changes(was, will) if from_source else spec_changes(redact_values(was, known=will), will)
    changes = (*changed_fields(old.settings, new.settings), *fields)
    return [ChangeView(field=field, before=old_text, after=new_text) for field, old_text, new_text in changes]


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
    """Return the number of replicas per node at the end of the simulated rollout."""
    placed = dict.fromkeys(
        (task.slot, task.node_id) for task in view.tasks_of_service(service) if task.node_id and is_live(task)
    )
    return dict(Counter(node_name(view, node_id) for _, node_id in placed))
