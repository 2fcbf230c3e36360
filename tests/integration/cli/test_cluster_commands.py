"""End-to-end tests of the `stackd cluster` commands: forming a cluster, remote access and disaster recovery."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd import __version__
from stackd.api.views import NodeView
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.node import STACKD, WAIT_SECONDS

pytestmark = pytest.mark.needs("root", "net")

SPEAKERS = """name: talk
x-stackd: {executor: process}
services:
  speaker:
    image: any
    command: ["sh", "-c", "echo hello; trap 'exit 0' TERM; while true; do sleep 0.1; done"]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start two daemons that aren't in a cluster yet."""
    with cluster_of(2) as cluster:
        yield cluster


def run(node: ClusterNode, *arguments: str | Path) -> str:
    """Run a CLI command on the node, assert that it succeeds and return its stdout."""
    done = node.cli(*arguments)
    assert done.code == 0, f"{arguments}: {done.err}\n{node.report()}"
    return done.out


def init_cluster(node: ClusterNode) -> None:
    run(node, "cluster", "init", "--listen-addr", node.address, "--advertise-addr", node.address)


def join(node: ClusterNode, first: ClusterNode, role: str) -> str:
    token = run(first, "cluster", "join-token", "--quiet", role).strip()
    here = ("--listen-addr", node.address, "--advertise-addr", node.address)
    return run(node, "cluster", "join", "--token", token, *here, first.address)


def run_remote(node: ClusterNode, context: Path | str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a CLI command on the node's host with only a context, and no STACKD_* environment variables."""
    command = [*node.host_of.enter, *STACKD, *arguments, "--context", str(context)]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("STACKD_")}
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False, env=environment)


def wait_for_logs(node: ClusterNode) -> None:
    """Wait until the tasks on both nodes have logged a line."""

    def said() -> set[str]:
        return {line.partition("@")[2] for line in run(node, "service", "logs", "talk_speaker").splitlines()}

    node.eventually(lambda: said() == {"node1 | hello", "node2 | hello"}, "both tasks have logged")


def test_cluster_lifecycle_init_join_remote_access_ca_rotation_and_leave(cluster: Cluster, tmp_path: Path) -> None:
    one, two = cluster.nodes
    assert one.cli("node", "ls").err.startswith("error[daemon.no_cluster]")
    init_cluster(one)
    assert "joined the cluster as a worker." in join(two, one, "worker")
    formed = [["*", "node1", "Ready", "Active", "Leader", __version__], ["node2", "Ready", "Active", __version__]]
    cluster.eventually(lambda: [row.split()[1:] for row in run(one, "node", "ls").splitlines()[1:]] == formed, "both are ready")
    assert two.cli("node", "ls").err.startswith("error[daemon.not_a_manager]")

    stack = tmp_path / "talk.yaml"
    stack.write_text(SPEAKERS)
    run(one, "apply", "-f", stack)
    wait_for_logs(one)

    run(two, "cluster", "info")
    viewer, admin = tmp_path / "viewer.json", tmp_path / "admin.json"
    run(one, "cluster", "ca", "user", "ann", "--role", "viewer", "--out", viewer)
    run(one, "cluster", "ca", "user", "bob", "--role", "admin", "--out", admin)
    assert run_remote(two, viewer, "service", "ls", "-o", "name").stdout == "talk_speaker\n"
    token = run(one, "cluster", "ca", "user", "ci", "--role", "viewer", "--token").strip()
    assert run_remote(two, token, "service", "ls", "-o", "name").stdout == "talk_speaker\n"
    refused = run_remote(two, viewer, "node", "update", "--availability", "drain", "node2")
    assert (refused.returncode, next(line for line in refused.stderr.splitlines() if line.startswith("error"))) == (
        3,
        "error[api.access.denied]: ann has the role viewer, and this action needs admin",
    )
    assert run_remote(two, admin, "node", "promote", "node2").stdout == "node2 is a manager\n"
    audit = json.loads(run(one, "events", "--audit", "-o", "json"))["items"]
    assert audit[-1]["principal"] == "certificate:bob"
    run(one, "cluster", "ca", "user", "ann", "--rm")
    assert run_remote(two, viewer, "service", "ls").returncode == 3
    rotated = run_remote(two, admin, "cluster", "ca", "rotate")
    assert rotated.stdout.startswith("Every node uses the new root certificate"), rotated.stderr
    assert f"updated context {admin}\n" in rotated.stderr
    assert run_remote(two, admin, "node", "ls", "-o", "name").stdout == "node1\nnode2\n"
    token = run_remote(two, admin, "cluster", "ca", "user", "ci", "--role", "admin", "--token").stdout.strip()
    rotated = run_remote(two, token, "cluster", "ca", "rotate")
    assert rotated.stderr.splitlines()[-1].startswith("Every node uses the new root certificate"), rotated.stderr
    assert run_remote(two, rotated.stdout.strip(), "node", "ls", "-o", "name").stdout == "node1\nnode2\n"
    assert run_remote(two, token, "node", "ls").returncode == 1

    run(two, "node", "demote", "self")
    assert run(two, "cluster", "leave") == "Node left the cluster.\n"
    assert "node.demote.last" in one.cli("cluster", "leave").err


def test_service_logs_warns_about_tasks_on_a_node_that_is_down(cluster: Cluster, tmp_path: Path) -> None:
    one, two = cluster.nodes
    init_cluster(one)
    join(two, one, "worker")
    stack = tmp_path / "talk.yaml"
    stack.write_text(SPEAKERS)
    run(one, "apply", "-f", stack)
    wait_for_logs(one)
    two.kill()
    logs = one.cli("service", "logs", "talk_speaker")
    assert logs.code == 0
    assert logs.out.rstrip().endswith("@node1 | hello")
    assert "@node2" not in logs.out
    assert "warning: " in logs.err
    assert "@node2: " in logs.err


def test_cluster_restore_recovers_the_state_and_workers_reconnect(cluster: Cluster, tmp_path: Path) -> None:
    one, two = cluster.nodes
    init_cluster(one)
    join(two, one, "worker")
    run(one, "node", "update", "--label-add", "disk=ssd", "node2")
    backup = tmp_path / "cluster.backup"
    run(one, "cluster", "backup", backup)
    one.kill()

    one.data = tmp_path / "restored"
    place = ("--listen-addr", one.address, "--advertise-addr", one.address)
    said = run(one, "cluster", "restore", "--data-dir", one.data, "--executor", "process", *place, backup)
    assert "no stacks, 2 nodes" in said
    assert "daemon.restore.not_empty" in one.cli("cluster", "restore", "--data-dir", one.data, backup).err
    one.start_soon()
    one.wait_started()
    cluster.eventually(lambda: worker(one, two).state == "ready" and not two.waiting_for, "the worker has come back")
    assert worker(one, two).labels == {"disk": "ssd"}


def worker(one: ClusterNode, two: ClusterNode) -> NodeView:
    return one.nodes()[two.name]


def test_cluster_force_new_recovers_a_manager_that_lost_quorum(cluster: Cluster, tmp_path: Path) -> None:
    one, two = cluster.nodes
    init_cluster(one)
    join(two, one, "manager")
    run(one, "cluster", "update", "--history", "7")
    two.kill()
    assert one.cli("cluster", "force-new", "--yes").err.startswith("error[raft.directory.in_use]")
    one.stop()
    offline = tmp_path / "offline.backup"
    run(one, "cluster", "backup", "--data-dir", one.data, offline)
    assert one.cli("cluster", "force-new").err.startswith("error[cli.confirm]")
    assert "is now the only manager" in run(one, "cluster", "force-new", "--yes")
    one.start_soon()
    one.wait_started()
    cluster.eventually(lambda: one.nodes()["node1"].state == "ready", "the remaining manager is ready")
    assert json.loads(run(one, "cluster", "info", "-o", "json"))["cluster"]["cluster"]["history_limit"] == 7
    run(one, "node", "demote", "node2")
    run(one, "node", "rm", "--force", "node2")
    assert run(one, "node", "ls", "-o", "name") == "node1\n"
