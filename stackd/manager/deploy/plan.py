"""Conversion of a simulated deployment into the output of `stackd plan`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from dataclasses import replace as replace_fields

from msgspec.structs import replace

from stackd.api.views import PlanStepView, PlanView, ServicePlanView, ViolationView, WarningView
from stackd.base.ids import ServiceId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.commands.releases.deploy import stage_content, write_stacks
from stackd.engine.admit.inputs import AnyDeployment, DeployCommit, Rejected, StageContent
from stackd.engine.admit.refusal import Refusal
from stackd.engine.admit.unchanged_stacks import effective_deployment
from stackd.engine.failure_forecast import working_tasks
from stackd.engine.forecast import CREATED, RUNNING, STOPPED, CountedEntropy, Forecast, ForecastEvent, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live
from stackd.engine.state.dirty import JOB_MODES, Dirty
from stackd.engine.state.draft import drafting
from stackd.engine.state.model import Service
from stackd.engine.state.model.data_writers import DataWriters
from stackd.engine.state.model.outcomes import Cause
from stackd.engine.state.releases.base_version import base_version
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.store import Store, View
from stackd.manager import views
from stackd.manager.core.lookup import node_name
from stackd.manager.deploy.blocked_placements import blocked_placement_warnings
from stackd.manager.deploy.kept_objects import kept_object_warnings
from stackd.manager.deploy.moved_tags import left_behind_warnings, moved_tag_warnings, moved_tags
from stackd.manager.deploy.orphaned_volumes import OrphanedVolume, orphan_warnings, orphaned_volumes, with_path_losses
from stackd.manager.deploy.plan_changes import ReadArchive
from stackd.manager.deploy.plan_diff import (
    PlannedStates,
    ServiceDiff,
    field_changes,
    is_same_definition,
    listed_changes,
    object_plans,
    service_diffs,
    services_by_name,
)
from stackd.manager.deploy.plan_failures import crash_outcomes, describe_revert, new_loss_warnings
from stackd.manager.deploy.plan_mirrors import mirror_warnings
from stackd.manager.deploy.plan_ports import proxy_port_warnings
from stackd.manager.deploy.plan_requests import describe_readiness, describe_requests, describe_stops
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.hazards.reports import hazard_warnings
from stackd.manager.views.images.image_lookups import lookup_warnings
from stackd.manager.views.nodes.members import member_warnings
from stackd.manager.views.releases.canaries import describe_planned_canary
from stackd.manager.views.releases.later_images import kept_image_problems
from stackd.manager.views.releases.rejected_values import rejected_value_warnings
from stackd.manager.views.routes.ingress import router_order_warnings
from stackd.manager.views.services.closed_ports import planned_port_warnings
from stackd.manager.views.services.runs import planned_times
from stackd.manager.views.stacks.warnings import warnings_of
from stackd.manager.views.volumes.data_warnings import planned_data_warnings
from stackd.manager.views.volumes.host_groups import placement_warnings
from stackd.manager.views.volumes.layer_files import layer_warnings
from stackd.manager.views.volumes.shared_files import planned_file_warnings
from stackd.spec.stack import CONTAINER, Mount

MAX_STEPS_SHOWN = 500
"""Maximum number of task events (such as starts and stops) that `stackd plan` lists per service. A longer list adds no useful
information.
"""


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """Level of detail of the deployment preview that `stackd plan` prints.

    Without `values`, it hides passwords that exist only in the cluster. With `brief`, it lists the changes without simulating
    the rollout. With `failures`, it also predicts a crash of the release and the loss of a node.
    `sign` returns the digest of the plan's effect. `path_losses` is what the nodes have found (`data_paths`).
    `kept_passwords` are found by the caller, which has the key.
    """

    values: bool = True
    brief: bool = False
    failures: bool = False
    read_archive: ReadArchive = lambda _digest: None
    sign: Callable[[object], str] = lambda _effect: ""
    path_losses: tuple[OrphanedVolume, ...] = ()
    kept_passwords: tuple[WarningView, ...] = ()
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
    assert result.submitted is not None
    states = PlannedStates(before, result.submitted.view, _as_defined(result.submitted, stage, command))
    stacks = {stack.name for stack in command.stacks} | set(command.prune)
    touched = tuple(one for one in command.stacks if before.stacks.get(one.name) != states.submitted.stacks.get(one.name))
    moved = {one.service: one for one in moved_tags(before, prepared)}
    orphans = with_path_losses(orphaned_volumes(before, prepared, command.prune), asked.path_losses)
    diffs = service_diffs(states, stacks)
    options = replace_fields(asked, now=asked.now or before.now)
    services = _service_plans(states, result, diffs, options, from_source=bool(command.source))
    objects = tuple(object_plans(states, stacks, diffs))
    changed = {one.name: one for one in services if one.action != "unchanged"}
    end = result.view
    # The warnings about definitions are about those of the files, which a revert has replaced by the end.
    after = states.submitted if any(one.is_reverted for one in services) else end
    crashes: dict[str, str] = {}
    losses: Iterable[WarningView] = ()
    if start is not None and changed:
        crashes = crash_outcomes(start, (stage, replace(command, stacks=touched)), end, abandoned)
        losses = new_loss_warnings(start, copy, changed, abandoned)
    outside_volumes: Iterable[WarningView] = ()
    if not asked.brief:  # `apply` has them in its result
        outside_volumes = layer_warnings(
            before, after, {stack.name for stack in (touched if command.source else command.stacks)}
        )
    return PlanView(
        base_version=base_version(before),
        known_level=FEATURE_LEVEL,
        changes=bool(changed or objects or command.prune or any(one.differs for one in services)),
        services=tuple(
            replace(
                one, moved_tag=moved[one.name].description if one.name in moved else "", if_crashes=crashes.get(one.name, "")
            )
            for one in services
        ),
        objects=objects,
        prune=command.prune,
        warnings=(
            *orphan_warnings(orphans),
            *asked.kept_passwords,
            *mirror_warnings(before, after, stacks),
            *hazard_warnings(after, (stack.name for stack in (touched if command.source else command.stacks))),
            *rejected_value_warnings(after, (stack.name for stack in touched), command.label),
            *(WarningView(message=one.why, hint=one.next) for one in kept_image_problems(states.submitted, stacks)),
            *_rename_warnings(services),
            *kept_object_warnings(before, states.submitted, stacks),
            *planned_port_warnings(before, after, (stack.name for stack in touched)),
            *lookup_warnings(after, prepared.lookups, stacks),
            *left_behind_warnings(before, prepared, moved),
            *moved_tag_warnings(moved.values()),
            *(one for stack in (touched if command.source else command.stacks) for one in warnings_of(after, stack.name)),
            *router_order_warnings(after, {stack.name for stack in (touched if command.source else command.stacks)}),
            *_new_seeded_volumes(before, after, stacks),
            *placement_warnings(before, end, {one.stack for one in changed.values()}),
            *planned_file_warnings(before, end, changed),
            *blocked_placement_warnings(end, changed),
            *outside_volumes,
            *proxy_port_warnings(after, changed),
            *member_warnings(before, after, list(changed)),
            *planned_data_warnings(before, after, {stack.name for stack in (touched if command.source else command.stacks)}),
            *losses,
        ),
        replaced_volumes=tuple(dict.fromkeys(one.old.volume for one in orphans if one.replacement is not None)),
        digest=asked.sign([_effect(states, one, changed[one.service.name]) for one in diffs if one.service.name in changed]),
    )


def _as_defined(submitted: Store, stage: StageContent, command: AnyDeployment) -> View:
    """Return the state in which a commit has also written the stacks that it leaves held, or with their manual changes."""
    if not isinstance(command, DeployCommit):
        return submitted.view
    with drafting(submitted.view, submitted.view.now, CountedEntropy(b"files")) as draft:
        effective = effective_deployment(draft, command)
        kept = {*effective.held, *effective.drifted}
        for problem in kept_image_problems(submitted.view, command.stack_names):
            draft.delete(DataWriters, problem.subject)  # without its record, the service gets the image of its file
            kept.add(problem.stack)
        stacks = tuple(one for one in command.stacks if one.name in kept)
        if not stacks:
            return submitted.view
        try:
            stage_content(draft, stage)
            write_stacks(draft, Dirty(), replace(command, stacks=stacks, prune=()))
        except Refusal:  # these files can't be deployed any more, and only the warning about their hold names them
            return submitted.view
        transaction = draft.transaction()
    defined = submitted.fork()
    defined.apply_decoded(defined.index + 1, transaction)
    return defined.view


def _effect(states: PlannedStates, diff: ServiceDiff, plan: ServicePlanView) -> object:
    """Return what a deployment does to a service, leaving out node placement and timing, because unrelated deployments can
    change those.
    """
    changes = field_changes(states.before, states.submitted, diff.old, diff.new, values=True, from_source=True)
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
        violations=tuple(
            ViolationView(code=one.code, message=one.message, hint=one.hint, stack=one.stack, key=one.key)
            for one in refusal.violations
        ),
    )


def _new_seeded_volumes(before: View, after: View, stacks: set[str]) -> Iterator[WarningView]:
    """Yield a note for each writable directory of a git repository that this deployment turns into a volume."""
    old, new = _seeded_volumes(before, stacks), _seeded_volumes(after, stacks)
    for name in sorted(new.keys() - old.keys()):
        start = "gets the files of each commit" if new[name].content else "starts empty"
        yield WarningView(
            message=f"{new[name].seeded_from} is writable, so it becomes the volume {name}, which {start}",
            hint="run `stackd import repo` on the checkout to see how to copy existing data into the volume",
        )


def _seeded_volumes(view: View, stacks: set[str]) -> dict[str, Mount]:
    rows = (view.specs.get(service.spec) for service in services_by_name(view, stacks).values())
    return {mount.source: mount for row in rows if row is not None for mount in row.spec.container.mounts if mount.seeded_from}


def _service_plans(
    states: PlannedStates, result: Forecast, diffs: Sequence[ServiceDiff], options: PlanOptions, *, from_source: bool
) -> list[ServicePlanView]:
    moments: dict[ServiceId, list[ForecastEvent]] = {}
    for moment in result.moments:
        moments.setdefault(moment.service_id, []).append(moment)
    at_end = services_by_name(result.view, {diff.service.stack for diff in diffs})
    plans = []
    for diff in diffs:
        final = at_end.get(diff.service.name)
        plan = _service_plan(states.before, result, diff, final, moments)
        if not is_same_definition(diff.new, final):
            plan = _as_reverted(plan, states.submitted, diff, _revert_cause(result, diff.service, diffs))
        elif final is not None:
            plan = _with_result(states.before, plan, result, final, moments.get(final.id, ()), options)
        changes, files = listed_changes(states, diff, options.read_archive, values=options.values, from_source=from_source)
        plans.append(replace(plan, changes=changes, files=files))
    return plans


def _service_plan(
    before: View, result: Forecast, diff: ServiceDiff, final: Service | None, moments: dict[ServiceId, list[ForecastEvent]]
) -> ServicePlanView:
    """Describe what a simulated deployment does to the tasks of one service, which ends as `final`. Its versions can be
    different services with the same name, because a change of mode (replicated, global) replaces the service.
    """
    services = list({service.id: service for service in (diff.old, diff.new, final) if service is not None})
    seen = sorted((moment for service in services for moment in moments.get(service, ())), key=lambda moment: moment.after)
    counts = Counter(moment.action for moment in seen)
    named = diff.service
    return ServicePlanView(
        name=named.name,
        stack=named.stack,
        action=diff.action,
        differs=diff.other_cause,
        changes=(),
        steps=tuple(_step(result.view, named.name, moment) for moment in seen[:MAX_STEPS_SHOWN]),
        replaced=min(counts[RUNNING], counts[STOPPED]),
        created=counts[RUNNING],
        removed=counts[STOPPED],
        lowest_running=_lowest(before, result, named),
        wanted=0,
        duration_seconds=round(max((result.settled_after.get(service, 0) for service in services), default=0) / SECOND, 1),
        placement=_placement(result.view, final.id) if final else {},
        waits=next((why for one in services if (why := result.waits.get(one))), ""),
        is_job=named.settings.mode in JOB_MODES,
    )


def _with_result(
    before: View, plan: ServicePlanView, result: Forecast, final: Service, seen: Sequence[ForecastEvent], options: PlanOptions
) -> ServicePlanView:
    """Add how a service that keeps its new definition rolls out and runs."""
    view = result.view
    successors = [one.task for one in seen if one.action == RUNNING] if plan.removed and not final.iteration else []
    stopped = [one.task for one in seen if one.action == STOPPED] if successors else []
    return replace(
        plan,
        wanted=views.desired_task_count(view, final),
        blocked="" if options.brief else _blocked(result, final),
        next_runs=planned_times(final, options.now),
        on_node_files=_on_node_files(view, final),
        canary=describe_planned_canary(view, final, [one.task for one in seen if one.action == CREATED]),
        ready=describe_readiness(view, final, successors),
        requests=describe_requests(view, final, successors, has_gap=not plan.lowest_running),
        stops=describe_stops(before, view, final, stopped, has_gap=not plan.lowest_running),
    )


def _as_reverted(plan: ServicePlanView, submitted: View, diff: ServiceDiff, cause: Cause | None) -> ServicePlanView:
    wanted = views.desired_task_count(submitted, diff.new) if diff.new else 0
    return replace(plan, is_reverted=True, blocked=describe_revert(cause), wanted=wanted)


def _revert_cause(result: Forecast, service: Service, diffs: Sequence[ServiceDiff]) -> Cause | None:
    """Return the service's own failure, or else the first one of its stack, or of the deployment."""
    if service.id in result.failures:
        return result.failures[service.id]
    stacks = {diff.service.id: diff.service.stack for diff in diffs}
    failed = [one for one in result.failures if one in stacks]
    first = min(failed, key=lambda one: stacks[one] != service.stack, default=None)
    return None if first is None else result.failures[first]


def _lowest(before: View, result: Forecast, service: Service) -> int:
    """Return the service's minimum number of running tasks during the rollout, or the current number if nothing changes."""
    return result.lowest.get(service.id, working_tasks(before, service.id))


def _blocked(result: Forecast, service: Service) -> str:
    """Return the reason why the service has not converged at the end of the simulated rollout, or ""."""
    _, converged, message = service_health(result.view, result.view.services.get(service.id) or service)
    if converged or service.stop is not None:
        return ""
    return message if result.complete else f"still in progress at the end of the simulated rollout: {message}"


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
