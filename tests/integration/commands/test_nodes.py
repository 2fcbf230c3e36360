"""The commands for nodes and the cluster's settings. tests/integration/cli/test_cluster_commands.py has more hosts."""

import os
import shlex
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import releases, running, write_shop
from tests.integration.commands.terminal_support import Terminal
from tests.support.builders.sources import write
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD
from tests.support.servers.git import SSH_PORT, ssh_server

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.commands("node update", "node inspect", "node ls", "node ps")
def test_a_label_lets_a_task_run_on_the_node(stackd, node):
    write_shop(deploy={"placement": {"constraints": ["node.labels.disk==ssd"]}})
    stackd("apply -f shop.yaml --detach")
    assert [(found["hostname"], found["state"], found["tasks"]) for found in stackd.items("node ls")] == [("node1", "ready", 0)]
    stackd("node update --label-add disk=ssd node1")
    node.eventually(lambda: releases(node) == ["1"], "the task runs")
    assert stackd.json("node inspect self")["labels"] == {"disk": "ssd"}
    assert {task["id"] for task in stackd.items("node ps")} == running(node)


@pytest.mark.commands("cluster update", "cluster info", "cluster ca info")
def test_the_cluster_shows_its_settings_and_its_root(stackd, node):
    stackd("cluster update --history 7")
    information = stackd.json("cluster info")
    assert (information["node"]["node_id"], information["cluster"]["cluster"]["history_limit"]) == (node.id, 7)
    assert stackd.json("cluster ca info")["root_digest"] in stackd("cluster join-token -q worker").out


@pytest.mark.needs("sshd")
@pytest.mark.commands("daemon", "cluster init", "node add", "node examine")
def test_a_server_is_added_through_ssh(tmp_path):
    """`node add` runs `stackd node examine` on the server, and takes the server's address from it."""
    with cluster_of(2) as cluster, ssh_server(cluster[1].where, tmp_path):
        first, second = cluster.nodes
        stackd = Terminal(first, tmp_path)
        path = f"{Path(STACKD[0]).parent}:{os.environ['PATH']}"
        variables = shlex.join((f"PATH={path}", f"HOME={tmp_path}", f"STACKD_DATA_DIR={second.data}"))
        files = {
            "login": f'exec env {variables} sh -c "$SSH_ORIGINAL_COMMAND"\n',
            "deploy.pub": f'command="sh {tmp_path}/login" {(tmp_path / "deploy.pub").read_text()}',
            "ssh_config": f"Port {SSH_PORT}\nIdentityFile {tmp_path}/deploy\nUserKnownHostsFile {tmp_path}/known_hosts\n",
            "bin/ssh": f'#!/bin/sh\nexec /usr/bin/ssh -F {tmp_path}/ssh_config "$@"\n',
        }
        write(tmp_path, files)
        (tmp_path / "bin/ssh").chmod(0o755)
        stackd.environment["PATH"] = f"{tmp_path}/bin:{path}"

        stackd(f"cluster init --advertise-addr {first.address} --no-encrypt-traffic")
        stackd(f"node add root@{second.host_of.address}")
        added = first.nodes()["node2"]
        assert (added.id, added.state, added.address) == (second.id, "ready", second.host_of.address)
