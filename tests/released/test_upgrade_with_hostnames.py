"""A task of the previous release is named after its ID, and its successors keep that name."""

import pytest

from tests.support.hosts.broker import Broker
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.needs("root", "net")]


def test_running_task_passes_its_host_name_on_after_the_upgrade(release):
    with cluster_of(1, started=False) as cluster:
        (node,) = cluster.nodes
        node.program = release.program
        cluster.start()
        cluster.form(managers=1)
        broker = Broker(node)
        broker.release(1)
        broker.publish("first")
        tasks = [(task.id, task.pid) for task in node.running_tasks()]

        node.stop()
        node.program = STACKD
        node.start()
        cluster.until_ready(1)
        broker.release(1)
        assert [(task.id, task.pid) for task in node.running_tasks()] == tasks
        broker.run("stop", "shop")
        broker.run("start", "shop")
        broker.release(2)
        assert broker.queue() == ["first"]
