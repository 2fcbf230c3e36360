"""Read-only report of all the filters that each node fails for a task, for troubleshooting.

The scheduler itself stops at the first failed filter.
"""

from __future__ import annotations

from typing import NamedTuple

from stackd.engine.schedule.filters import Filter, applicable_filters
from stackd.engine.schedule.network_drivers import network_drivers
from stackd.engine.schedule.node_info import NodeInfo, TaskRequirements
from stackd.engine.schedule.node_set import NodeSet, reusable_resources
from stackd.engine.slots.volumes.locations import VolumeAffinity, nodes_with_stale_copies, volume_affinity_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import pinning_data


class NodeFilterResult(NamedTuple):
    """The scheduler filters that one node fails for a task, in order. Empty if the node can run the task."""

    info: NodeInfo
    filters: tuple[Filter, ...]


class FilterReport(NamedTuple):
    """A task's scheduling requirements and the scheduler filters that each node fails for it. `home` gives the node that stores
    the task's volumes, or is None.
    """

    demand: TaskRequirements
    nodes: tuple[NodeFilterResult, ...]
    home: VolumeAffinity | None = None


def build_filter_report(view: View, service: Service, task: Task | None = None) -> FilterReport:
    """Run all scheduler filters on each candidate node for a task, in node ID order.

    A task that is bound to a node has only that candidate. If `task` is None, check for one more replica of the service.
    """
    digest = task.spec if task is not None else service.spec
    row = view.specs.get(digest)
    if row is None:
        return FilterReport(TaskRequirements(), ())
    volumes = pinning_data(view, service, row.spec, task.slot if task is not None else service.settings.replicas + 1)
    demand = TaskRequirements.of(row.spec, network_drivers(view, row.spec), nodes_with_stale_copies(view, volumes), service)
    accounts = NodeSet(view)
    accounts.start_group(service, digest)
    nodes = accounts.all()
    home = None
    if task is not None:
        nodes = [info for info in nodes if task.node_id in ("", info.id)]
        home = volume_affinity_of(view, service, task, volumes) if volumes and task.slot else None
        held = reusable_resources(view, service, task)
        nodes = [info.freed(held) if held is not None and held.node_id == info.id else info for info in nodes]
    filters = applicable_filters(demand)
    return FilterReport(
        demand,
        tuple(NodeFilterResult(info, tuple(one for one in filters if not one.check(demand, info))) for info in nodes),
        home,
    )
