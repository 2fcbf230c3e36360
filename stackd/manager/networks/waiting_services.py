"""Index of the services whose clients wait for a task (`engine.slots.routes.request_waits`). No I/O."""

from __future__ import annotations

from collections.abc import Callable

from stackd.base.ids import ServiceId, TaskId
from stackd.engine.slots.routes.request_waits import requests_wait, takes_traffic_on_all_ports
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.manager.core.faults import FaultLog, Work


class WaitingServices:
    """Keeps `ids` up to date from applied log entries. `rule` is `requests_wait` or `connections_wait`."""

    def __init__(self, view: View, faults: FaultLog, rule: Callable[[View, Service], bool] = requests_wait) -> None:
        self._rule = rule
        self._view = view
        self._faults = faults
        self._serving: dict[ServiceId, TaskId] = {}
        """The task of each service that was last seen serving. While it does, the service's other tasks aren't read."""
        self.ids = {service.id for service in view.services.values() if self._waits(service.id)}

    def notice(self, changes: Changes) -> set[ServiceId]:
        """Return the services whose clients begin or cease to wait with this log entry."""
        touched = {ServiceId(key) for table, key in changes.deletes if table == "services"}
        for row in changes.puts:
            if isinstance(row, (Task, TaskStatus)) and (task := self._view.tasks.get(row.id)) is not None:
                touched.add(task.service_id)
                if takes_traffic_on_all_ports(self._view, task):
                    self._serving[task.service_id] = task.id
            elif isinstance(row, (Service, ServiceOutcome)):
                touched.add(ServiceId(row.key))
        changed = {id for id in touched if self._waits(id) != (id in self.ids)}
        self.ids ^= changed
        return changed

    def _waits(self, id: ServiceId) -> bool:
        task = self._view.tasks.get(self._serving.get(id, ""))
        if task is not None and takes_traffic_on_all_ports(self._view, task):
            return False
        self._serving.pop(id, None)
        if (service := self._view.services.get(id)) is None:
            return False
        work = Work("dispatcher", f"decide whether the clients of {service.name} wait", service.name, (Service, id))
        return self._faults.attempt(work, lambda: self._rule(self._view, service), lambda _: False)
