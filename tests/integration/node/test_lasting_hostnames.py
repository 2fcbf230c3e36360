"""A program that files its data under its host name finds it again, on both executors."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.hosts.broker import Broker
from tests.support.hosts.node import RunningNode, running_node


def test_new_replica_keeps_its_derived_name_through_a_crash_and_a_release(node: RunningNode) -> None:
    broker = Broker(node)
    broker.release(1)
    broker.publish("first")
    broker.crash()
    assert broker.queue() == ["first"]
    broker.release(2)
    assert broker.queue() == ["first"]
    name, variable, address = broker.shell("hostname; echo $HOSTNAME; hostname -i").split()
    assert re.fullmatch("shop-broker-1-[0-9a-f]{8}", name)
    assert variable == name
    assert not address.startswith("127.")


@pytest.mark.long
def test_replica_with_only_its_images_volume_keeps_its_first_name(node: RunningNode) -> None:
    broker = Broker(node, volumes=[], restart="always")
    broker.release(1)
    broker.publish("first")
    broker.release(2)
    assert broker.queue() == ["first"]
    broker.run("stop", "shop")
    broker.run("start", "shop")
    assert broker.queue() == ["first"]


@pytest.mark.long
@pytest.mark.needs("restic")
def test_backup_brings_the_name_to_another_cluster(node: RunningNode, tmp_path: Path) -> None:
    def add_target(broker: Broker) -> None:
        broker.run("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", tmp_path / "nas.env")

    (tmp_path / "nas.env").write_text("RESTIC_PASSWORD=x")
    with running_node("process") as lost:
        Broker(lost, volumes=[]).release(1)  # its first task has no volume, so its name is its ID
        original = Broker(lost)
        original.release(2)
        original.publish("first")
        name = original.shell("hostname")
        add_target(original)
        original.run("volume", "backup", "shop_queues")
    assert not name.startswith("shop")

    broker = Broker(node, restart="always")
    broker.release(2)
    add_target(broker)
    broker.run("volume", "restore", "shop_queues")
    node.eventually(lambda: node.cli("exec", "shop_broker", "hostname").out.strip() == name, "it has its earlier name")
    assert broker.queue() == ["first"]
    broker.release(3)
    assert broker.queue() == ["first"]
