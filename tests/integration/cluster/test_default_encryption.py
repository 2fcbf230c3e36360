"""A new cluster encrypts from its first join, and needs no WireGuard before that."""

from __future__ import annotations

import json
import shutil

import pytest

from stackd.engine.state.values import Role
from stackd.net.overlay.wireguard import WireGuard
from tests.integration.cluster.typed_addresses_support import DOWNLOAD, SERVER, SIZE, run
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.cross_node_load import inside

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "wireguard")]

HIDE = 'mount --bind /dev/null "$0" && exec "$@"'
STACK = f"""
name: my
x-stackd: {{executor: process}}
services:
  web:
    image: any
    command: [python3, -c, {json.dumps(SERVER)}]
    ports: ["8080:80"]
    stop_grace_period: 0s
    deploy: {{update_config: {{monitor: 100ms}}}}
  client:
    image: any
    command: [sleep, "1000"]
    stop_grace_period: 0s
    deploy: {{mode: global, update_config: {{monitor: 100ms}}}}
"""


def test_one_node_needs_no_wireguard_and_the_first_join_asks_for_it_and_uses_it() -> None:
    wg = shutil.which("wg")
    with cluster_of(2, started=False) as cluster:
        first, second = cluster.nodes
        first.program = ("unshare", "--mount", "sh", "-c", HIDE, wg, *first.program)
        cluster.start()

        def downloads_work(node) -> bool:
            through_overlay = inside(node, "my_client", "python3", "-c", DOWNLOAD, "web", "80")
            through_port = node.host_of.run("python3", "-c", DOWNLOAD, "127.0.0.1", "8080")
            return int(through_overlay) == int(through_port) == SIZE

        run(first, "cluster", "init", "--advertise-addr", first.address)
        run(first, "apply", "-f", str(first.write("stack.yaml", STACK)))
        cluster.eventually(lambda: downloads_work(first), "one node serves")
        assert not [problem for problem in first.status().problems if problem.kind == "network"]

        join = ("cluster", "join", "--token", cluster.token(Role.WORKER), first.address)
        refused = " ".join(second.cli(*join).err.split())
        assert "node node1 cannot: the wg command is not installed" in refused
        assert "--no-encrypt-traffic" in refused

        tasks = {task.id for task in first.running_tasks()}
        first.host_of.run("nsenter", "--target", str(first.pid), "--mount", "umount", wg)
        cluster.eventually(lambda: second.cli(*join).code == 0, "the join works once WireGuard is installed")
        cluster.eventually(lambda: len(first.running_tasks("my_client")) == 2, "the new node has its task")
        cluster.eventually(lambda: downloads_work(second), "the new node reaches the first")
        assert tasks < {task.id for task in first.running_tasks()}
        transfer = second.host_of.run("wg", "show", WireGuard(second.data / "process").device, "transfer")
        assert int(transfer.split()[1]) > 2 * SIZE
