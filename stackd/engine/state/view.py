"""What every decision reads: the tables by name and the lookups on them.

A `View` is the store's live state, a fork of it, or the state while a decision writes into it (`draft`); readers can't tell
which. The indexes behind the lookups are maintained by whoever holds the tables: nothing here scans a table.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from typing import TypeVar

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.ledger import Ledger
from stackd.engine.state.manifest import Manifest
from stackd.engine.state.model import (
    ENTRY_LABEL,
    Authority,
    Blob,
    Certificate,
    Cluster,
    Config,
    Event,
    Guest,
    NameOrder,
    Network,
    Node,
    Revision,
    Row,
    Secret,
    Service,
    Source,
    SpecRow,
    Stack,
    Task,
    User,
)
from stackd.engine.state.status import Endpoint, NetworkStatus, NodeStatus, Rollout, SourceStatus, TaskStatus, Volume
from stackd.engine.state.tables import Rows
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import NodeState, RevisionState

R = TypeVar("R")

TABLE_OF: dict[type[Row], str] = {
    Cluster: "clusters",
    Node: "nodes",
    NodeStatus: "node_statuses",
    Stack: "stacks",
    Service: "services",
    SpecRow: "specs",
    Blob: "blobs",
    Task: "tasks",
    TaskStatus: "statuses",
    Rollout: "rollouts",
    Source: "sources",
    SourceStatus: "source_statuses",
    Revision: "revisions",
    Event: "events",
    Network: "networks",
    NetworkStatus: "network_statuses",
    Endpoint: "endpoints",
    Config: "configs",
    Secret: "secrets",
    Authority: "authorities",
    User: "users",
    Volume: "volumes",
    Manifest: "manifests",
    Guest: "guests",
    Certificate: "certificates",
    NameOrder: "name_orders",
}
"""The table of each kind of record: its attribute of `View`, and its name in the deletes of a transaction."""

_NAMED: dict[str, type[Row]] = {"network": Network, "config": Config, "secret": Secret}

SLOTS_PER_BLOCK = 4
"""Numbered slots whose tasks share a bucket of the index."""


ADDRESSLESS = "allocate."
"""How the reasons begin for which a task waits for an address."""


def buckets_of(row: Row) -> tuple[str, ...]:
    """The index buckets in which a row's key stands."""
    match row:
        case Task():
            block = slot_block(row.service_id, row.slot, row.node_id)
            leaving = (f"leaving:{row.service_id}",) if row.desired is TaskState.REMOVE else ()
            unplaced = (f"unplaced:{row.service_id}",) if not row.node_id and row.desired <= TaskState.COMPLETE else ()
            places = (f"service:{row.service_id}", f"node:{row.node_id}", block, *leaving, *unplaced)
            if row.replaces or row.gate is not None:
                return (*places, "succeeding", f"succeeding:{row.node_id}", f"flux:{row.service_id}")
            return (*places, f"flux:{row.service_id}") if row.desired is TaskState.READY else places
        case TaskStatus():
            if row.state >= TaskState.ASSIGNED:
                return ()
            return ("waiting", "addressless") if row.reason.startswith(ADDRESSLESS) else ("waiting",)
        case Service():
            needs = row.settings.depends_on + (row.next.settings.depends_on if row.next is not None else ())
            depends = {f"dependents:{row.stack}_{one.service}": None for one in needs}
            return (f"stack:{row.stack}", *depends, *(() if row.removing else (f"name:{row.name}",)))
        case Revision():
            return (f"revision:{row.state}",)
        case Node():
            return ("entry-nodes",) if any(name == ENTRY_LABEL for name, _ in row.labels) else ()
        case NodeStatus():
            return (f"node-state:{row.state}",)
        case Network():
            return f"networks:{row.stack}", f"network-name:{row.name.lower()}"
        case NetworkStatus():
            return ("leaving",) if row.removed else ("subnetless",) if row.reason else ()
        case Config():
            return f"configs:{row.stack}", f"config-name:{row.name.lower()}"
        case Volume():
            return f"copies:{row.name}", f"volumes-on:{row.node_id}"
        case Guest():
            return (f"guests-on:{row.node_id}",)
        case Secret():
            return f"secrets:{row.stack}", f"secret-name:{row.name.lower()}"
        case _:
            return ()


def slot_block(service: ServiceId, number: int, node: NodeId) -> str:
    """The bucket of a slot's tasks, which neighbouring slots share: one for each would cost more than it saves."""
    return f"slots:{service}:{number // SLOTS_PER_BLOCK}" if number else f"slots:{service}:{node}"


class View:
    """Read-only state. `version` counts applied transactions: a record written next carries `version` + 1. `now` is the
    cluster time of the last entry, `event_seq` the number of the latest event."""

    clusters: Rows[Cluster]
    nodes: Rows[Node]
    node_statuses: Rows[NodeStatus]
    stacks: Rows[Stack]
    services: Rows[Service]
    specs: Rows[SpecRow]
    blobs: Rows[Blob]
    tasks: Rows[Task]
    statuses: Rows[TaskStatus]
    rollouts: Rows[Rollout]
    sources: Rows[Source]
    source_statuses: Rows[SourceStatus]
    revisions: Rows[Revision]
    events: Rows[Event]
    networks: Rows[Network]
    network_statuses: Rows[NetworkStatus]
    endpoints: Rows[Endpoint]
    configs: Rows[Config]
    secrets: Rows[Secret]
    authorities: Rows[Authority]
    users: Rows[User]
    volumes: Rows[Volume]
    manifests: Rows[Manifest]
    guests: Rows[Guest]
    certificates: Rows[Certificate]
    name_orders: Rows[NameOrder]
    index: int
    version: int
    now: Instant
    event_seq: int

    def keys(self, kind: type[Row], bucket: str) -> Iterable[str]:
        """The keys of the rows of a kind that stand in a bucket of the index."""
        raise NotImplementedError

    @property
    def ledger(self) -> Ledger:
        """What the tasks take up and count for."""
        raise NotImplementedError

    @property
    def cluster(self) -> Cluster | None:
        """The cluster's own settings; None until the first leader has made its first full pass."""
        return self.clusters.get("default")

    @property
    def authority(self) -> Authority | None:
        """The cluster's certificate authority; None as long as it has no other nodes."""
        return self.authorities.get("default")

    def nodes_from(self, first: NodeId) -> Iterator[Node]:
        """The nodes in the order of their ids, from `first` on."""
        rows = (self.nodes.get(key) for _, key in self.ledger.by_id.since((0, first)))
        return (node for node in rows if node is not None)

    def tasks_of_service(self, service: ServiceId) -> list[Task]:
        """All tasks of a service that are still on record, whatever their state; in no particular order."""
        return self._tasks(f"service:{service}")

    def each_task_of_service(self, service: ServiceId) -> Iterator[Task]:
        """The same, one by one, for who need not see them all."""
        return (row for key in self.keys(Task, f"service:{service}") if (row := self.tasks.get(key)))

    def copies_of(self, volume: str) -> list[Volume]:
        """The copies of a named volume, in no particular order."""
        return self._rows(Volume, f"copies:{volume}")

    def volumes_on(self, node: NodeId) -> list[Volume]:
        """The copies on one node."""
        return self._rows(Volume, f"volumes-on:{node}")

    def guests_on(self, node: NodeId) -> list[Guest]:
        """The containers of one node that are no tasks, and on networks of the cluster."""
        return self._rows(Guest, f"guests-on:{node}")

    def has_tasks(self, service: ServiceId) -> bool:
        """Whether any task of the service is on record."""
        return any(True for _ in self.keys(Task, f"service:{service}"))

    def tasks_of_node(self, node: NodeId) -> list[Task]:
        """All tasks on record that name the node; "" are those that have none."""
        return self._tasks(f"node:{node}")

    def tasks_in_slots(self, service: ServiceId, slots: Set[tuple[int, NodeId]]) -> list[Task]:
        """All tasks on record of some slots: a number and "", or 0 and a node."""
        blocks = {slot_block(service, number, node) for number, node in slots}
        tasks = [task for block in sorted(blocks) for task in self._tasks(block)]
        return [task for task in tasks if (task.slot, "" if task.slot else task.node_id) in slots]

    def tasks_in_block(self, service: ServiceId, block: int) -> list[Task]:
        """All tasks on record in the numbered slots of one block."""
        return self._tasks(slot_block(service, block * SLOTS_PER_BLOCK or 1, NodeId("")))

    def tasks_in_flux(self, service: ServiceId) -> list[Task]:
        """The service's tasks that take the place of another one, or that wait for something before they start."""
        return self._tasks(f"flux:{service}")

    def tasks_to_remove(self, service: ServiceId) -> list[Task]:
        """The service's tasks whose records go as soon as they may."""
        return self._tasks(f"leaving:{service}")

    def waiting_tasks(self) -> list[Task]:
        """The tasks that are not yet placed (or, of global services, not yet confirmed) on a node."""
        return self._tasks("waiting", TaskStatus)

    def number_unplaced(self, service: ServiceId) -> int:
        """How many tasks of the service should run and have no node."""
        return sum(1 for _ in self.keys(Task, f"unplaced:{service}"))

    def succeeding_tasks(self) -> list[Task]:
        """The tasks that take the place of another one, or wait for it."""
        return self._tasks("succeeding")

    def succeeding_on(self, node: NodeId) -> list[Task]:
        """Those of them that are on the node."""
        return self._tasks(f"succeeding:{node}")

    def addressless_tasks(self) -> list[Task]:
        """The tasks that wait for an address, with a reason."""
        return self._tasks("addressless", TaskStatus)

    def subnetless_networks(self) -> list[NetworkStatus]:
        """The networks that have no subnet yet."""
        return self._rows(NetworkStatus, "subnetless")

    def leaving_networks(self) -> list[NetworkStatus]:
        """The networks that are gone but for the addresses that tasks still have there."""
        return self._rows(NetworkStatus, "leaving")

    def networks_of_stack(self, stack: str) -> list[Network]:
        """The networks that a stack owns, also those that are to go (so also the next two)."""
        return self._rows(Network, f"networks:{stack}")

    def configs_of_stack(self, stack: str) -> list[Config]:
        return self._rows(Config, f"configs:{stack}")

    def secrets_of_stack(self, stack: str) -> list[Secret]:
        return self._rows(Secret, f"secrets:{stack}")

    def spellings(self, kind: str, name: str) -> list[str]:
        """The names of objects of a `kind` (network, config, secret) that differ from `name` in case at most."""
        return list(self.keys(_NAMED[kind], f"{kind}-name:{name.lower()}"))

    def services_of_stack(self, stack: str) -> list[Service]:
        """The services of a stack, also those being removed."""
        return self._rows(Service, f"stack:{stack}")

    def dependents_of(self, service: Service) -> list[Service]:
        """The services of its stack that depend on the service, also those being removed."""
        names = (service.name, f"{service.stack}_{service.name}") if service.name == service.stack else (service.name,)
        return [row for name in names for row in self._rows(Service, f"dependents:{name}") if row.stack == service.stack]

    def service_named(self, name: str) -> Service | None:
        """The service with this scoped name (`shop_web`); one that is being removed has lost its name. One that was made by
        itself is called as its stack: `web`. It is found as `web_web` too, which is what its file amounts to."""
        if found := self._rows(Service, f"name:{name}"):
            return found[0]
        short = name[: len(name) // 2]
        alone = self._rows(Service, f"name:{short}") if name == f"{short}_{short}" else []
        return alone[0] if alone and alone[0].stack == short else None

    def called(self, stack: str, key: str) -> str:
        """What the service is called that the file of a stack has under `key`, or will be called."""
        service = self.service_named(f"{stack}_{key}")
        return service.name if service is not None else f"{stack}_{key}"

    def revisions_in(self, state: RevisionState) -> list[Revision]:
        """The revisions that are in `state`."""
        return self._rows(Revision, f"revision:{state}")

    def entry_nodes(self) -> list[Node]:
        """The nodes of which somebody has said whether they take requests for host names."""
        return self._rows(Node, "entry-nodes")

    def nodes_in(self, state: NodeState) -> list[NodeStatus]:
        """The nodes that are in `state`."""
        return self._rows(NodeStatus, f"node-state:{state}")

    def status_of(self, task: TaskId) -> TaskStatus:
        """What is observed of a task; a task nobody has reported on is NEW."""
        return self.statuses.get(task) or TaskStatus(id=task, state=TaskState.NEW, at=Instant(0))

    def events_after(self, seq: int) -> list[Event]:
        """The events after number `seq` that the ring still holds, oldest first."""
        first = max(seq + 1, self.event_seq - len(self.events) + 1)
        return [row for number in range(first, self.event_seq + 1) if (row := self.events.get(event_key(number)))]

    def _rows(self, kind: type[R], bucket: str) -> list[R]:
        table: Rows[R] = getattr(self, TABLE_OF[kind])  # type: ignore[index]  # the kinds of rows are a union
        return [row for key in self.keys(kind, bucket) if (row := table.get(key)) is not None]  # type: ignore[arg-type]

    def _tasks(self, bucket: str, kind: type[Row] = Task) -> list[Task]:
        """The tasks of a bucket in which they stand themselves, or their statuses."""
        return [row for key in self.keys(kind, bucket) if (row := self.tasks.get(key))]


def event_key(seq: int) -> str:
    """The key of the event with this number."""
    return f"{seq:020d}"
