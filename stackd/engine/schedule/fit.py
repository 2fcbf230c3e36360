"""Answers with the scheduler's own filters whether services fit a node, for whatever takes their data there. Read-only."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.schedule.filter_details import describe_shortfall
from stackd.engine.schedule.filters import READY, applicable_filters, first_failed_filter
from stackd.engine.schedule.network_drivers import network_drivers
from stackd.engine.schedule.node_info import TaskRequirements
from stackd.engine.schedule.node_set import NodeSet
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.status import Holder
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec


class Demand(NamedTuple):
    """A number of further tasks for a node. With 0, the node must suit the spec, but needs no room."""

    name: str
    spec: TaskSpec
    tasks: int = 1
    service: Service | None = None


def why_unfit(view: View, services: Iterable[Service], node_id: NodeId, holders: Collection[Holder] = ()) -> str:
    """Return why a node can't run the services together, or "" if it can.

    Each service brings those of its replicas that are among `holders`, or else one. A replica that is already there needs no
    more room, nor does a job, which can wait for it.
    """
    demands = []
    for service in services:
        present = {task.slot for task in view.each_task_of_service(service.id) if task.node_id == node_id and is_live(task)}
        slots = {one.slot for one in holders if one.service == service.name}
        arriving = min(len(slots - present) if slots else int(not present), service.settings.replicas)
        if (row := view.specs.get(service.spec)) is not None:
            demands.append(Demand(service.name, row.spec, 0 if service.iteration else arriving, service))
    return why_unmet(view, demands, node_id)


def why_unmet(view: View, demands: Iterable[Demand], node_id: NodeId) -> str:
    """Return why a node can't meet all demands at once, or "". A node that is only reconnecting counts as available."""
    nodes = NodeSet(view)
    info = nodes.get(node_id)
    if info is None or info.node.availability is not Availability.ACTIVE or info.status.state is NodeState.DOWN:
        return "the node does not accept tasks"
    if info.status.is_unhealthy:
        return f"the node is unhealthy: {info.status.message}"
    for name, spec, tasks, service in demands:
        info.slots_of_service, info.shared_ports = 0, set()
        if service is not None:
            nodes.start_group(service, service.spec)
            own = nodes.get(node_id) or info
            info.slots_of_service, info.shared_ports = own.slots_of_service, own.shared_ports
        needs = TaskRequirements.of(spec, network_drivers(view, spec), service=service)
        filters = [one for one in applicable_filters(needs) if one is not READY and (tasks or not one.about_usage)]
        for _ in range(max(1, tasks)):
            if (failed := first_failed_filter(filters, needs, info)) is not None:
                why = failed.template.format(info.status.description.hostname or node_id)
                return ": ".join(filter(None, (f"{name} doesn't fit", why, describe_shortfall(failed.code, needs, [info]))))
            if tasks:
                info.charge(needs)
    return ""
