"""DNS name resolution between local tasks. The rules are the same as for hosts files."""

from __future__ import annotations

import weakref
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.agent.executor.network.dns import TaskResolver
from stackd.agent.executor.task_dir import NetworkRecord, ResolverRecord, TaskRecord
from stackd.base.ids import NetworkId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net.dns.message import wire_name
from tests.support.builders.dns import a_network, a_service


class Node:
    """A node with tasks named like `shop-db`, each on the network `front` and on its stack's default network."""

    def __init__(self, place: Path) -> None:
        self.root = place
        self.names = TaskResolver(place / "notes")
        self.records: dict[str, TaskRecord] = {}

    def enter(self, task: str, address: str, *, asks: bool = True, attachments: tuple[Attachment, ...] = ()) -> None:
        stack, _, short = task.partition("-")
        service = f"{stack}_{short}"
        names = (short, service, f"tasks.{short}", f"tasks.{service}")
        overlay = attachments[0].v4.partition("/")[0] if attachments else ""
        self.records[task] = TaskRecord(
            name=f"{service}.1.{task}",
            stack=stack,
            service=service,
            address=address,
            networks=tuple(NetworkRecord(network=name, names=names, address=overlay) for name in ("front", f"{stack}_default")),
            hosts="own\n",
            resolver=ResolverRecord() if asks else None,
            attachments=attachments,
        )
        (self.root / task).mkdir(exist_ok=True)
        self.names.register(TaskId(task), self.records[task], self.root / task)

    def run(self, task: str, address: str) -> None:
        self.enter(task, address)
        self.names.announce(TaskId(task))

    def resolve(self, by: str, name: str) -> list[str] | None:
        """Return the addresses that `name` resolves to for the task `by`, or None if the name is unknown."""
        entries = self.names.view(self.records[by]).find(wire_name(name))
        return [".".join(map(str, target.v4)) for entry in entries for target in entry.targets] if entries else None


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_service_name_resolves_to_every_running_task_of_the_service(node: Node) -> None:
    node.run("shop-db", "10.0.0.2")
    node.run("shop-web", "10.0.0.3")
    assert node.resolve("shop-web", "db") == node.resolve("shop-web", "tasks.shop_db") == ["10.0.0.2"]
    assert node.resolve("shop-web", "shop_db.1.shop-db") == ["10.0.0.2"]
    node.names.withdraw(TaskId("shop-db"))
    assert node.resolve("shop-web", "db") == []


def test_service_name_shared_by_two_stacks_resolves_to_the_callers_own_stack(node: Node) -> None:
    """Staging must never write to production's database, even while its own database is down."""
    for number, task in enumerate(("one-app", "one-db", "two-app"), start=1):
        node.run(task, f"10.0.0.{number}")
    assert node.resolve("two-app", "db") == ["10.0.0.2"]  # stack two has no db yet
    node.run("two-db", "10.0.0.4")
    assert (node.resolve("one-app", "db"), node.resolve("two-app", "db")) == (["10.0.0.2"], ["10.0.0.4"])
    assert node.resolve("two-app", "one_db") == ["10.0.0.2"]
    node.names.withdraw(TaskId("two-db"))
    assert node.resolve("two-app", "db") == []
    node.names.unregister(TaskId("two-db"))
    assert node.resolve("two-app", "db") == ["10.0.0.2"]
    node.names.unregister(TaskId("one-db"))
    assert node.resolve("two-app", "db") is None


def test_hosts_file_of_a_task_that_uses_dns_lists_only_the_task_itself(node: Node) -> None:
    node.run("shop-db", "10.0.0.2")
    node.enter("shop-web", "10.0.0.3")
    node.enter("shop-old", "10.0.0.4", asks=False)  # prepared before nftables was there
    line = "10.0.0.2\tdb shop_db tasks.db tasks.shop_db shop_db.1.shop-db\n"
    assert (node.root / "shop-web" / "hosts").read_text() == "own\n"
    assert (node.root / "shop-old" / "hosts").read_text() == f"own\n{line}"


def test_dns_names_on_overlay_networks_come_from_the_manager(node: Node) -> None:
    front = NetworkId("front")
    node.run("shop-web", "10.213.0.2")
    node.records["shop-api"] = replace(node.records["shop-web"], attachments=(Attachment(network=front, v4="10.0.0.3/20"),))
    assert node.resolve("shop-api", "db") is None
    node.names.apply({front: a_network(a_service("shop", "db", "10.0.0.4", v4="10.0.0.9"))})
    assert node.resolve("shop-api", "db") == ["10.0.0.9"]
    assert node.resolve("shop-api", "tasks.db") == ["10.0.0.4"]
    assert node.resolve("shop-web", "db") is None
    node.names.apply({})
    assert node.resolve("shop-api", "db") is None


def test_dns_tables_on_disk_match_what_each_task_resolves(node: Node) -> None:
    """This must hold even if one network's ID equals another network's name."""
    node.run("shop-db", "10.213.0.2")
    node.enter("shop-web", "10.213.0.3")
    node.names.apply({NetworkId("front"): a_network(a_service("shop", "db", "10.0.0.4", v4="10.0.0.9"))})
    node.enter("shop-api", "10.213.0.4", attachments=(Attachment(network=NetworkId("front"), v4="10.0.0.3/20"),))

    def on_disk(task: str) -> set[str]:
        stack, *paths = (node.root / task / "names").read_text().splitlines()
        assert stack == ".shop"
        lines = [line.split() for path in paths for line in (node.root / task / path).read_text().splitlines()]
        return {addresses for _, addresses, *names in lines if "db" in names}

    assert on_disk("shop-web") == {"10.213.0.2"}
    assert on_disk("shop-api") == {"10.0.0.9"}


def test_table_of_an_unused_network_lasts_only_as_long_as_a_view_of_it(node: Node) -> None:
    node.run("shop-db", "10.0.0.2")
    view = node.names.view(node.records["shop-db"])
    node.names.unregister(TaskId("shop-db"))
    node.run("shop-web", "10.0.0.3")
    assert view.find(wire_name("web"))
    node.names.unregister(TaskId("shop-web"))
    table = weakref.ref(view.networks[0])
    del view
    assert table() is None


def test_task_with_an_overlay_network_also_resolves_the_names_on_its_bridge(node: Node) -> None:
    node.run("shop-db", "10.0.0.2")
    node.run("shop-web", "10.0.0.3")
    web = node.records["shop-web"]
    overlay = NetworkRecord(network="routes", names=(), address="10.9.0.2")
    attachment = Attachment(network=NetworkId("routes"), v4="10.9.0.2/24")
    node.records["shop-web"] = replace(web, networks=(*web.networks, overlay), attachments=(attachment,))
    assert node.resolve("shop-web", "db") == ["10.0.0.2"]
