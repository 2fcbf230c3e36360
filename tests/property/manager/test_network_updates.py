"""Property test that a node's incremental network updates add up to a fresh snapshot."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer, Network, Row, Service, Task
from stackd.engine.state.status import Endpoint, NetworkStatus, NodeStatus, TaskStatus
from stackd.engine.state.store import Changes, Store, Transaction
from stackd.engine.state.task_state import DESIRED, TaskState
from stackd.engine.state.values import Attachment, NodeDescription, NodeState
from stackd.engine.state.view import TABLE_OF
from stackd.manager.networks.node_updates import NetworkDirectory, NodeNetworkUpdates
from stackd.net.desired_state import merge_update
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Pool, ServiceSettings, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.manager import NODE, NOW, a_spec, a_spec_row

pytestmark = pytest.mark.slow

NETWORKS, SERVICES, TASKS = ("back", "front"), ("api", "db", "web"), [f"t{number}" for number in range(6)]
OBSERVED = [TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED]


def on(*networks: str) -> TaskSpec:
    spec = a_spec("img:" + "-".join(networks))
    return TaskSpec(container=spec.container, networks=tuple(NetworkAttachment(network=name) for name in networks))


SPECS = (on(), on("back"), on("front"), on("back", "front"))


def attachments(number: int, spec: TaskSpec) -> tuple[Attachment, ...]:
    return tuple(
        Attachment(network=NetworkId(one.network), v4=f"10.{NETWORKS.index(one.network)}.0.{number}/24")
        for one in spec.networks
    )


class State:
    """A store to which random changes are applied."""

    def __init__(self) -> None:
        self.store = Store()
        self.write(*map(a_spec_row, SPECS), *(row for name in NETWORKS for row in self.network(name, internal=False)))
        self.write(*(self.node(NodeId(name), random.Random(1)) for name in (NODE, "n2")))

    def write(self, *rows: Row, delete: tuple[Row, ...] = ()) -> Changes:
        deletes = tuple((TABLE_OF[type(row)], row.key) for row in delete)
        return self.store.apply(self.store.index + 1, encode(Transaction(now=NOW, puts=rows, deletes=deletes)))

    @staticmethod
    def network(name: str, *, internal: bool) -> tuple[Row, Row]:
        spec, pool = NetworkSpec(name=name, internal=internal), Pool(subnet=f"10.{NETWORKS.index(name)}.0.0/24")
        network = Network(name=name, id=NetworkId(name), spec=spec, created_at=NOW, updated_at=NOW)
        return network, NetworkStatus(id=NetworkId(name), name=name, pools=(pool,), vni=4096)

    def random_change(self, rng: random.Random) -> Changes:
        """Apply one random change."""
        match rng.randrange(11):
            case 9 | 10:
                return self.guest(rng)
            case 8:
                return self.write(self.node(rng.choice([NODE, NodeId("n2")]), rng))
            case 0:
                return self.write(*self.network(rng.choice(NETWORKS), internal=rng.random() < 0.5))
            case 1 | 2:
                name, spec = rng.choice(SERVICES), rng.choice(SPECS)
                service = Service(
                    id=ServiceId(name),
                    stack="shop",
                    name=f"shop_{name}",
                    spec=spec_digest(spec),
                    settings=ServiceSettings(),
                    created_at=NOW,
                    updated_at=Instant(rng.randrange(5)),
                    removing=rng.random() < 0.2,
                )
                virtual = attachments(100 + SERVICES.index(name), spec) if rng.random() < 0.8 else ()
                return self.write(service, Endpoint(service_id=service.id, virtual=virtual))
            case 3:
                service = self.store.view.services.get(rng.choice(SERVICES))
                return self.write(delete=(service, Endpoint(service_id=service.id))) if service else self.write()
            case 4 | 5:
                return self.write(self.task(rng))
            case _:
                return self.write(TaskStatus(id=TaskId(rng.choice(TASKS)), state=rng.choice(OBSERVED), at=NOW))

    @staticmethod
    def node(id: NodeId, rng: random.Random) -> NodeStatus:
        """Return a random node status: with or without multi-host networking, ready or down."""
        words = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE)[: rng.choice([1, 2, 2, 2])]
        return NodeStatus(
            id=id,
            state=rng.choice([NodeState.READY, NodeState.READY, NodeState.DOWN]),
            at=NOW,
            address=f"192.0.2.{len(id)}",
            description=NodeDescription(hostname=id, features=words),
        )

    def guest(self, rng: random.Random) -> Changes:
        """Add, stop or remove an attached container."""
        known = self.store.view.guests.get("g1")
        if known is not None and rng.random() < 0.4:
            return self.write(delete=(known,))
        node = known.node_id if known else rng.choice([NODE, NodeId("n2")])
        held = known.attachments if known else attachments(50, rng.choice(SPECS[1:]))
        guest = AttachedContainer(
            id=TaskId("g1"), name="shell", node_id=node, created_at=NOW, attachments=held, runs=rng.random() < 0.5
        )
        return self.write(guest)

    def task(self, rng: random.Random) -> Task:
        """Return a new task, or an existing task with a new desired state and the same node and addresses."""
        name = rng.choice(TASKS)
        known, spec = self.store.view.tasks.get(name), rng.choice(SPECS)
        return Task(
            id=TaskId(name),
            service_id=known.service_id if known else ServiceId(rng.choice(SERVICES)),
            slot=1,
            spec=spec_digest(spec),
            desired=rng.choice(sorted(DESIRED)),
            created_at=NOW,
            ready_to_stop_at=rng.choice([Instant(0), NOW]),
            node_id=known.node_id if known else rng.choice([NODE, NODE, NodeId("n2")]),
            attachments=known.attachments if known else attachments(2 + TASKS.index(name), spec),
        )


@settings(max_examples=150, deadline=None)
@given(seed=st.integers(0, 2**32), steps=st.lists(st.integers(1, 6), min_size=1, max_size=12))
def test_incremental_network_updates_add_up_to_a_fresh_snapshot(seed: int, steps: list[int]) -> None:
    rng, state = random.Random(seed), State()
    for _ in range(12):
        state.random_change(rng)
    directory = NetworkDirectory(state.store.view)
    updates = NodeNetworkUpdates(state.store.view, NODE, directory)
    known = merge_update({}, updates.complete())
    for count in steps:
        touched: set[TaskId] = set()
        for _ in range(count):
            changes = state.random_change(rng)
            updates.mark(directory.notice(changes))
            touched |= {row.id for row in changes.puts if isinstance(row, Task | TaskStatus | AttachedContainer)}
            touched |= {TaskId(key) for table, key in changes.deletes if table == "guests"}
        message = updates.changes(touched)
        if message is not None:
            known = merge_update(known, message)
        assert known == merge_update(
            {}, NodeNetworkUpdates(state.store.view, NODE, NetworkDirectory(state.store.view)).complete()
        )
    assert updates.changes(TASKS) is None
