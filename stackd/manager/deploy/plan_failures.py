"""Pure functions that predict which services would lose tasks if a new version crashed or a node failed, for `stackd plan`.

Each takes a copy of the cluster state, never the live one, and may take seconds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence

from stackd.api.control.plans import LossCostView, LossReportView, LostVolumeView, NodeCostsView, NodeLossView, ShortfallView
from stackd.api.views import WarningView, rfc3339
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import Input
from stackd.engine.failure_forecast import forecast_crash, forecast_node_loss, working_tasks
from stackd.engine.outcome.write_checks import release_with_limited_revert
from stackd.engine.outcome.write_evidence import doubt_in_releases, find_return
from stackd.engine.slots.health import service_health
from stackd.engine.slots.readiness import has_health_check
from stackd.engine.slots.slots import is_live, is_unplaceable
from stackd.engine.slots.volumes.watched_data import has_known_database, may_check_writes
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service
from stackd.engine.state.model.outcomes import Cause
from stackd.engine.state.releases.stack_needs import all_dependent_stacks
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.store import Store
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes, writable_folders
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.state.volumes.task_data import is_pinned, kept_volumes
from stackd.engine.update.rollout import failure_action_yields
from stackd.manager.core.lookup import node_name
from stackd.manager.views.loss_costs import NO_OTHER_ENTRY, loss_costs, quorum_loss
from stackd.manager.views.mirrors.losses import drain_effects, follows_mirror, has_second_copy, mirror_effects
from stackd.manager.views.nodes.members import drain_warnings
from stackd.manager.views.replica_counts import desired_task_count
from stackd.manager.views.volumes.drain_stops import drain_stops, stopped_databases
from stackd.manager.views.volumes.host_groups import data_left_behind
from stackd.spec.stack import FailureAction, ServiceMode, TaskSpec, UpdateOrder, WhenLost

MAX_LOSS_NODES = 20
MAX_LOSS_TASKS = 40_000
"""Limits for the node failures that one `stackd plan` simulates: the number of nodes, and that number multiplied by the
cluster's task count. Each simulation copies the whole state.
"""

Abandoned = Callable[[], bool]


def describe_revert(cause: Cause | None) -> str:
    return "the change would be reverted" if cause is None else f"the change would be reverted: {cause.message}"


def crash_outcomes(before: Store, inputs: Sequence[Input], after: View, abandoned: Abandoned) -> dict[str, str]:
    """Describe, by name, each service that would stay below its replica count if all its new tasks crashed. `after` is the
    state in which the deployment in `inputs` has succeeded. New services and jobs have nothing to lose, and are left out.
    """
    updated = [
        new.submitted
        for new in after.services.values()
        if (old := before.view.services.get(new.id)) is not None and old.submitted.spec != new.submitted.spec
        if not new.iteration and not new.removing and working_tasks(before.view, new.id)
    ]
    if not updated:
        return {}
    view = forecast_crash(before.fork(), inputs, {one.id: one.spec for one in updated}, abandoned).view
    found = {}
    for service in updated:
        left = working_tasks(view, service.id, crashing=(service.spec,))
        wanted = desired_task_count(after, service)
        if left < min(wanted, working_tasks(before.view, service.id)) and (row := after.specs.get(service.spec)) is not None:
            outage = f"{left} of {wanted} tasks run until an operator intervenes{_unless_untouched(view, service, row.spec)}"
            found[service.name] = f"{outage}; {_remedy(after, service, row.spec)}"
    return found


def _unless_untouched(crashed: View, service: Service, spec: TaskSpec) -> str:
    """Return the condition on which a write check would end the outage, or "". A forecast assumes that programs write."""
    if not may_check_writes(crashed, service) or not ServiceData.of(crashed, service, spec).exclusive:
        return ""
    back = find_return(crashed, service)
    if back is None or release_with_limited_revert(crashed, service.stack) is None or doubt_in_releases(crashed, back):
        return ""
    if has_known_database(crashed, service, spec):
        return ", unless its node finds that it has written nothing, which reverts it"
    return ", unless its node finds a SQLite file in its data and no write, which reverts it"


def _remedy(view: View, service: Service, spec: TaskSpec) -> str:
    """Name the settings under `deploy.update_config` that would keep a service's tasks running if its release crashed."""
    update = service.settings.update
    rolls_back = update.failure_action is FailureAction.ROLLBACK and not failure_action_yields(view, service)
    needed = [] if rolls_back else ["`failure_action: rollback`"]
    needed += ["`max_failure_ratio: 0`"] if update.max_failure_ratio else []
    restore = f"{' and '.join(needed) or 'a longer `monitor`'} in update_config would restore the tasks"
    if persistent_volumes(spec) or writable_folders(spec) or kept_volumes(view, service, spec):
        return (
            f"{restore}, on data that the new version may have changed"  # with start-first, two tasks would write to the data
        )
    missing = ["`order: start-first`"] if update.order is not UpdateOrder.START_FIRST else []
    missing += ["a healthcheck"] if not has_health_check(spec) else []
    return f"{restore}, and {' with '.join(missing)} would keep them running" if missing else restore


def node_loss(state: Store, node: NodeId, abandoned: Abandoned = lambda: False, *, drain: bool = False) -> NodeLossView:
    """Predict what would stay unavailable if `node` failed. A drained node keeps its Raft vote, its ingress proxy and its
    volumes.
    """
    view, name = state.view, node_name(state.view, node)
    after = _without_node(state, node, abandoned, drain=drain)
    left_behind = data_left_behind(view, after, view.tasks_of_node(node))
    if drain:
        databases = stopped_databases(view, node)
        return NodeLossView(
            node=name,
            services=_shortfalls_in(view, after, node, drain=True),
            left_behind=left_behind,
            members=tuple(drain_warnings(view, node)),
            stops=drain_stops(view, node),
            databases=databases,
            mirrors=tuple(drain_effects(view, node, databases)),
        )
    quorum = quorum_loss(view, node)
    return NodeLossView(
        node=name,
        services=tuple(_without_rescheduling(view, node)) if quorum else _shortfalls_in(view, after, node),
        volumes=tuple(
            LostVolumeView(name=copy.name, backed_up_at=rfc3339(copy.backup.at) if copy.backup else None)
            for copy in sorted(view.volumes_on(node), key=lambda copy: copy.name)
            if copy.since and not copy.removing and not is_disposable(view, copy) and not has_second_copy(view, copy)
        ),
        mirrors=tuple(mirror_effects(view, node, has_quorum=not quorum)),
        left_behind=left_behind,
        quorum=quorum,
        ingress=_ingress_loss(view, node),
        sources=tuple(cost for lost, cost in loss_costs(view) if lost == node and cost.kind in ("builds", "directory")),
    )


def loss_report(state: Store, abandoned: Abandoned = lambda: False) -> LossReportView:
    """Predict what the loss of each single node would cost."""
    view = state.view
    nodes = sorted((node.id for node in view.nodes.values()), key=lambda node: node_name(view, node))
    costs: defaultdict[NodeId, list[LossCostView]] = defaultdict(list)
    for node, cost in loss_costs(view):
        costs[node].append(cost)
    simulated = nodes[: _simulation_limit(view)]
    for node in simulated:
        costs[node] += _placement_costs(state, node, abandoned)
    return LossReportView(
        nodes=tuple(
            NodeCostsView(node=node_name(view, node), costs=tuple(costs[node]), is_simulated=node in simulated)
            for node in nodes
        )
    )


def _placement_costs(state: Store, node: NodeId, abandoned: Abandoned) -> Iterator[LossCostView]:
    """Yield the services whose tasks no other node could take. Those that wait for their data have a line for that."""
    view = state.view
    live = filter(is_live, view.tasks_of_node(node))
    pinned = {task.service_id for task in live if is_pinned(view, task) and not follows_mirror(view, task)}
    with_data = {service.name for service in _services_on(view, node) if service.id in pinned}
    for short in _shortfalls(state, node, abandoned):
        if short.service not in with_data:
            effect = f"{short.service} runs {short.running} of {short.wanted} tasks: {short.reason}"
            remedy = "add a node that can run it, or loosen its constraints and reservations"
            yield LossCostView(kind="placement", subject=short.service, effect=effect, remedy=remedy)


def _simulation_limit(view: View) -> int:
    return max(1, min(MAX_LOSS_NODES, MAX_LOSS_TASKS // max(1, len(view.tasks))))


def _services_on(view: View, node: NodeId) -> list[Service]:
    """Return the long-running services that have a task on `node`, by name."""
    rows = (view.services.get(service) for service in {task.service_id for task in view.tasks_of_node(node) if is_live(task)})
    return sorted((row for row in rows if row and not row.iteration and not row.removing), key=lambda row: row.name)


def _shortfall(before: View, service: Service, running: int, reason: str, *, is_settled: bool = False) -> ShortfallView | None:
    """Describe the tasks that a service lacks if only `running` tasks survive the loss of a node, or return None if it loses
    none. A global service is expected to shrink with the cluster, as long as a task is left. With `is_settled`, `running`
    includes the tasks that are only starting now.
    """
    wanted = desired_task_count(before, service)
    placed = {
        slot_key(task) for task in before.each_task_of_service(service.id) if is_live(task) and not is_unplaceable(before, task)
    }
    expected = len(placed) if is_settled else working_tasks(before, service.id)
    if running >= min(wanted, expected) or (running and service.settings.mode is ServiceMode.GLOBAL):
        return None
    dependents = () if running else tuple(all_dependent_stacks(before, service.stack))
    return ShortfallView(service=service.name, running=running, wanted=wanted, reason=reason, dependents=dependents)


def _without_node(state: Store, node: NodeId, abandoned: Abandoned, *, drain: bool = False) -> View:
    return forecast_node_loss(state.fork(), node, abandoned, drain=drain).view if _services_on(state.view, node) else state.view


def _shortfalls(state: Store, node: NodeId, abandoned: Abandoned) -> tuple[ShortfallView, ...]:
    return _shortfalls_in(state.view, _without_node(state, node, abandoned), node)


def _shortfalls_in(before: View, after: View, node: NodeId, *, drain: bool = False) -> tuple[ShortfallView, ...]:
    found = []
    for service in _services_on(before, node):
        reason = service_health(after, after.services.get(service.id) or service).message or "no other node can run it"
        if service.settings.when_lost is WhenLost.RESTORE and not drain:
            reason += "; `when_lost: restore` then starts it elsewhere if its volumes have a backup"
        found.append(_shortfall(before, service, working_tasks(after, service.id), reason, is_settled=True))
    return tuple(filter(None, found))


def _without_rescheduling(view: View, node: NodeId) -> Iterator[ShortfallView]:
    for service in _services_on(view, node):
        running = working_tasks(view, service.id, not_on=node)
        if found := _shortfall(view, service, running, "no task is rescheduled without a quorum of managers"):
            yield found


def _ingress_loss(view: View, node: NodeId) -> str:
    entries = {one.id for one in view.ingress_nodes()}
    if node not in entries or not any(routes_of(view, service) for service in view.services.values()):
        return ""
    if others := sorted(node_name(view, one) for one in entries - {node} if _is_ready(view, one)):
        return f"host names stay reachable only through {', '.join(others)}; DNS or a load balancer must point to these nodes"
    return NO_OTHER_ENTRY


def _is_ready(view: View, node: NodeId) -> bool:
    return (status := view.node_statuses.get(node)) is not None and status.state is NodeState.READY


def new_loss_warnings(before: Store, after: Store, changed: Collection[str], abandoned: Abandoned) -> Iterator[WarningView]:
    """Yield a warning for each service that would miss more tasks after the loss of a node in the state `after` than in
    `before`. Nodes with tasks of the `changed` services are tried first. With a single node, there is nothing to compare.
    """
    view = after.view
    ready = [node.id for node in view.nodes.values() if _is_ready(view, node.id)]
    if len(ready) < 2:
        return
    ready.sort(key=lambda node: (not any(one.name in changed for one in _services_on(view, node)), node_name(view, node)))
    tried = ready[: _simulation_limit(view)]
    worse: defaultdict[str, list[tuple[NodeId, ShortfallView]]] = defaultdict(list)
    for node in tried:
        found = _shortfalls(after, node, abandoned)
        known = {one.service: one.wanted - one.running for one in (_shortfalls(before, node, abandoned) if found else ())}
        for one in found:
            if one.wanted - one.running > known.get(one.service, 0):
                worse[one.service].append((node, one))
    for service, cases in sorted(worse.items()):
        node, worst = min(cases, key=lambda case: case[1].running)
        nodes = "any node" if len(cases) == len(ready) else " or ".join(node_name(view, one) for one, _ in cases)
        left = f"{worst.running} of {worst.wanted} tasks"
        yield WarningView(
            message=f"after this change, if {nodes} is lost, {service} runs {left}: {worst.reason}",
            hint=f"after deploying, run `stackd plan --without {node_name(view, node)}` for details",
        )
    if len(tried) < len(ready):
        yield WarningView(
            message=f"the loss of a node was simulated for only {len(tried)} of {len(ready)} nodes",
            hint="run `stackd plan --without NODE` for the others",
        )
