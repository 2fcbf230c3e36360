"""A daemon that returns after its tasks were replaced stops them without refusing a client (guarantee 8)."""

import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.chaos.cluster.commands import accepted_command
from tests.chaos.cluster.recorder import Recorder
from tests.chaos.cluster.shop import PUBLISHED_PORT, Shop
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long, pytest.mark.timeout(400)]


def count_connections(address, over):
    """Connect every millisecond, because a wrong order of two rule changes shows only for a few of them."""
    results = Counter()
    while not over.wait(0.001):
        try:
            socket.create_connection((address, PUBLISHED_PORT), timeout=0.01).close()
            results["accepted"] += 1
        except ConnectionRefusedError:
            results["refused"] += 1
        except TimeoutError:
            results["slow"] += 1
    return results


def test_published_port_refuses_nobody_while_the_returning_node_stops_its_replaced_tasks(tmp_path):
    with cluster_of(2) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.form(managers=1)
        manager, worker = cluster.nodes
        shop = Shop(tmp_path / "shop", manager, Recorder())
        outside = cluster.network.add_host(2)
        address = worker.host_of.address
        shop.file.write_text(shop.file.read_text().replace("replicas: 5", "replicas: 2"))
        accepted_command(manager, "apply", "-f", str(shop.file), "--yes")
        cluster.eventually(lambda: not outside.call(lambda: shop.order(f"{address}:{PUBLISHED_PORT}")), "the shop takes orders")

        def web_nodes():
            return [task.node for task in manager.running_tasks("shop_web")]

        def runs_on_worker():
            return any(task["state"] == "running" for task in worker.cli("ps", "--local", "-o", "json").json()["items"])

        assert worker.name in web_nodes()
        worker.kill()
        cluster.eventually(lambda: web_nodes() == [manager.name] * 2, "the worker's tasks are replaced")
        over = threading.Event()
        counting = pool.submit(outside.call, lambda: count_connections(address, over))
        try:
            worker.start_soon()
            cluster.until_ready(1)
            cluster.eventually(lambda: not runs_on_worker(), "the worker has stopped its tasks")
        finally:
            over.set()
        results = counting.result()
        assert results["accepted"] > 0
        assert results["refused"] == 0, results
