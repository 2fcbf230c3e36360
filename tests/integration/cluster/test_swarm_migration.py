"""Migration of a stack under load from a multi-host Docker Swarm to stackd on the same hosts, and back."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.swarm_hosts import WEB, moved_file, sending_requests, stack_file, swarm_hosts

pytestmark = pytest.mark.needs("root", "net", "docker")


@pytest.mark.long
def test_stack_migrates_from_swarm_and_back_without_failed_requests(tmp_path: Path) -> None:
    file = tmp_path / "shop" / "stack.yaml"
    file.parent.mkdir()
    file.write_text(stack_file())
    with swarm_hosts(3) as hosts:
        hosts.deploy("shop", file)
        (home,) = hosts.running("shop_db")
        nodes = hosts.cluster.nodes
        outside = hosts.cluster.network.add_host(3)
        everywhere = [node.host_of.address for node in nodes]
        file.write_text(moved_file())
        with sending_requests(outside, WEB, *everywhere) as web, sending_requests(nodes[1].host_of, WEB, "127.0.0.1") as own:
            hosts.do("apply", "-f", file, "--in-place", "--yes")
            assert not hosts.running("shop_web")
            assert not hosts.running("shop_db")
            (task,) = nodes[0].running_tasks("shop_db")
            assert task.node == nodes[home].name
            read = ("exec", task.container_id, "cat", "/data/starts")
            wait_until(lambda: len(hosts.engines[home].docker(*read).split()) == 2, 60, "the migrated task has the volume data")

            hosts.do("stack", "hand-back", "shop")
            assert hosts.running("shop_web") == [0, 1, 2]
        assert (web["faults"], own["faults"]) == ([], [])
        assert web["answered"] > 100
