"""Read-only report of all the filters that each node fails for a task, for troubleshooting.

The scheduler itself stops at the first failed filter.
"""

from __future__ import annotations

from typing import NamedTuple

from stackd.engine.schedule.accounts import Accounts, discount_of
from stackd.engine.schedule.assign import network_drivers
from stackd.engine.schedule.filters import Filter, concerned
from stackd.engine.schedule.nodes import Demand, NodeInfo
from stackd.engine.slots.volumes import Home, home_of, kept_volumes, stale_on
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View


class Objections(NamedTuple):
    """The filters that one node fails for a task, in order. Empty if the node can run the task."""

    info: NodeInfo
    filters: tuple[Filter, ...]


class Comparison(NamedTuple):
    """A task's requirements and the filter results of each node. `home` is the task's volume affinity, or None."""

    demand: Demand
    nodes: tuple[Objections, ...]
    home: Home | None = None


def compare_nodes(view: View, service: Service, task: Task | None = None) -> Comparison:
    """Run all filters on each candidate node for a task, in node ID order.

    A task that is bound to a node has only that candidate. If `task` is None, check for one more replica of the service.
    """
    digest = task.spec if task is not None else service.spec
    row = view.specs.get(digest)
    if row is None:
        return Comparison(Demand(), ())
    volumes = kept_volumes(row.spec)
    demand = Demand.of(row.spec, network_drivers(view, row.spec), stale_on(view, volumes))
    accounts = Accounts(view)
    accounts.count_for(service, digest)
    nodes = accounts.all()
    home = None
    if task is not None:
        nodes = [info for info in nodes if task.node_id in ("", info.id)]
        home = home_of(view, service, task, volumes) if volumes and task.slot else None
        held = discount_of(view, service, task)
        nodes = [info.freed(held) if held is not None and held.node_id == info.id else info for info in nodes]
    filters = concerned(demand)
    return Comparison(
        demand, tuple(Objections(info, tuple(one for one in filters if not one.check(demand, info))) for info in nodes), home
    )
