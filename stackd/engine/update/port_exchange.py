"""Ends the deadlock of services that exchange published ports: each new task waits for the port of another's old task.

One service of the cycle gives way: its old tasks on one node stop before their replacements have a node. The others then get
their ports, and are updated as usual. It is down there meanwhile, so this happens only if the waits form a cycle.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.indexes.ledger import listeners
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View

PORT_IN_USE = "schedule.port_in_use"


def tasks_giving_way(view: View, service: Service) -> list[Task]:
    """Return the old tasks of a service that must stop now, so that an exchange of ports can begin."""
    own = _waiting_tasks(view, service)
    if not own or any(_has_lost_predecessor(view, task) for task in own):
        return []  # it needn't give way, or has done so already
    waiting = filter(None, map(view.services.get, {task.service_id for task in _waiting_tasks(view)}))
    others = sorted((other for other in waiting if other.name > service.name), key=lambda other: other.name)

    def awaited(waiter: Service) -> Iterator[Service]:
        return (holder for holder in others if any(_blocking_tasks(view, holder, waiter)))

    # Only the first name of a cycle finds it, so that only one service goes down.
    first = list(awaited(service))
    for waiter in (*first, *(further for holder in first for further in reachable(holder, awaited))):
        if blocking := list(_blocking_tasks(view, service, waiter)):
            return _on_one_node(view, blocking, waiter)
    return []


def _waiting_tasks(view: View, service: Service | None = None) -> list[Task]:
    """Return the tasks, of one service or of all, that have found no node for a published port."""
    tasks = view.waiting_tasks() if service is None else view.transitioning_tasks(service.id)
    return [task for task in tasks if is_live(task) and view.status_of(task.id).reason == PORT_IN_USE]


def _has_lost_predecessor(view: View, task: Task) -> bool:
    old = view.tasks.get(task.replaces)
    return old is None or not is_live(old)


def _blocking_tasks(view: View, holder: Service, waiter: Service) -> Iterator[Task]:
    """Yield the old tasks of `holder` with a port that it has given to `waiter`."""
    moving = listeners(spec_of(view, waiter.spec)) - listeners(spec_of(view, holder.spec))
    for task in view.each_task_of_service(holder.id):
        held = view.ledger.charge(task.id)
        if held is not None and held.live and held.ports & moving:
            yield task


def _on_one_node(view: View, blocking: list[Task], waiter: Service) -> list[Task]:
    """Select the tasks on a node that suits `waiter`: one that its new task is tied to, or else one on which it runs."""
    tied = {task.node_id for task in _waiting_tasks(view, waiter)}
    used = view.ledger.live_tasks_by_node(waiter.id)
    node = min((task.node_id for task in blocking), key=lambda node: (node not in tied, node not in used, node))
    return [task for task in blocking if task.node_id == node]
