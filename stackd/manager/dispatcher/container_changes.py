"""Detects when nodes must be told again which containers they hold, and which ones their tasks get. No I/O."""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Cluster, Service, Task
from stackd.engine.state.model.containers import ReplicaContainers, replica_key
from stackd.engine.state.store import Changes
from stackd.engine.state.view import TABLE_OF, View
from stackd.engine.state.volumes.replica_containers import network_owner


class Outdated(NamedTuple):
    """The tasks whose assignments may have changed, and the nodes whose held containers may have."""

    tasks: list[Task]
    nodes: set[NodeId]


class ContainerChanges:
    """Remembers the records of containers, because a log entry doesn't say which nodes a record named before."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._known = {record.key: record for record in view.replica_containers.values()}
        self._has_records = view.supports(ReplicaContainers.needs_level)

    def notice(self, changes: Changes) -> Outdated:
        """Return what an applied entry has outdated."""
        view = self._view
        outdated = Outdated([], set())
        keys = [key for table, key in changes.deletes if table == TABLE_OF[ReplicaContainers]]
        replicas: dict[str, ReplicaContainers] = {}
        for row in changes.puts:
            match row:
                case ReplicaContainers():
                    keys.append(row.key)
                case Task() if record := view.replica_containers.get(replica_key(row.service_id, slot_key(row))):
                    replicas[record.key] = record  # its container becomes free once it is told to stop
                case Service():  # it may have made data disposable
                    replicas |= {record.key: record for record in view.containers_of_service(row.id)}
                case Cluster() if not self._has_records and view.supports(ReplicaContainers.needs_level):
                    self._has_records = True
                    outdated.tasks.extend(view.tasks.values())
                    outdated.nodes.update(node.id for node in view.nodes.values())
                case _:
                    pass
        for key in keys:
            before = self._known.pop(key, None)
            if (after := view.replica_containers.get(key)) is not None:
                self._known[key] = after
            for record in filter(None, (before, after)):
                replicas[key] = record
                outdated.nodes.update(container.node_id for container in record.containers)
        for record in replicas.values():
            outdated.tasks.extend(view.tasks_in_slots(record.service_id, {record.slot_key}))
            outdated.tasks.extend(self._network_owners(record))
        return outdated

    def _network_owners(self, record: ReplicaContainers) -> list[Task]:
        """Return the tasks that keep their containers for the sake of this replica's."""
        service = self._view.services.get(record.service_id)
        if service is None or (row := self._view.specs.get(service.spec)) is None:
            return []
        owner = network_owner(self._view, service, row.spec)
        return [] if owner is None else self._view.tasks_of_service(owner.id)
