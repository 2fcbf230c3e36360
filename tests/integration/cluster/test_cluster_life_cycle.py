"""The life cycle of a three-node cluster through the CLI. One node runs Docker containers; the others run processes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import pytest

from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import alive
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net", "docker")

JOB = "work_job"
IMAGE = "python:3-alpine"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start three daemons that are not in a cluster yet. The first has a Docker Engine."""
    with private_dockerd(hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        with cluster_of(3, engines=(engine,)) as cluster:
            yield cluster


def run_cli(node: ClusterNode, *arguments: str) -> str:
    """Run a stackd command that must succeed, and return its output."""
    done = node.cli(*arguments)
    assert done.code == 0, f"stackd {' '.join(arguments)}: {done.err}\n{node.report()}"
    return done.out


def refused(node: ClusterNode, *arguments: str) -> str:
    done = node.cli(*arguments)
    assert done.code == 3, f"stackd {' '.join(arguments)}: {done}"
    return done.err


def table(node: ClusterNode) -> dict[str, tuple[str, str, str]]:
    """Return the status, availability and manager status from `node ls`, by hostname."""
    lines = run_cli(node, "node", "ls").partition("\n\n")[0].splitlines()  # warnings follow the table
    columns = [lines[0].index(word) for word in ("HOSTNAME", "STATUS", "AVAILABILITY", "MANAGER STATUS")]
    rows = [[line[start:].split("  ")[0].strip() for start in columns] for line in lines[1:]]
    return {name: (status, availability, manager) for name, status, availability, manager in rows}


def form(cluster: Cluster) -> None:
    first, *others = cluster.nodes
    output = run_cli(first, "cluster", "init", "--listen-addr", first.address, "--advertise-addr", first.address)
    command = next(line.split() for line in output.splitlines() if "cluster join --token" in line)
    for node in others:
        run_cli(node, *command[1:], "--listen-addr", node.address, "--advertise-addr", node.address)


def running_on(cluster: Cluster, manager: ClusterNode) -> Counter[str]:
    return Counter(task.node for task in manager.running_tasks(JOB))


def test_cluster_life_cycle_from_cluster_init_to_cluster_leave(cluster: Cluster) -> None:
    one, two, three = cluster.nodes
    assert "not in a cluster" in refused(one, "node", "ls")
    form(cluster)
    formed = {
        "node1": ("Ready", "Active", "Leader"),
        "node2": ("Ready", "Active", ""),
        "node3": ("Ready", "Active", ""),
    }
    cluster.eventually(lambda: table(one) == formed, "all nodes are ready")
    assert "not a manager" in refused(two, "node", "ls") or "worker" in refused(two, "node", "ls")

    # create and scale
    stack = one.home / "stack.yaml"
    stack.write_text(workers("1", replicas=3, update="parallelism: 1, monitor: 100ms"))
    run_cli(one, "apply", "-f", str(stack))
    assert running_on(cluster, one) == {"node1": 1, "node2": 1, "node3": 1}
    run_cli(one, "service", "scale", f"{JOB}=6")
    assert running_on(cluster, one) == {"node1": 2, "node2": 2, "node3": 2}
    assert len(one.containers()) == 2
    one.eventually(lambda: "release 1" in run_cli(one, "service", "logs", JOB), "the task's output is in the logs")

    # a rolling update replaces every task of the old release
    stack.write_text(workers("2", replicas=6, update="parallelism: 2, monitor: 100ms"))
    run_cli(one, "apply", "-f", str(stack))
    tasks = one.running_tasks(JOB)
    assert len(tasks) == 6
    assert len({task.spec_version for task in tasks}) == 1

    # drain and activate
    run_cli(one, "node", "update", "--availability", "drain", "node1")
    cluster.eventually(lambda: running_on(cluster, one) == {"node2": 3, "node3": 3}, "the Docker node's tasks are rescheduled")
    one.eventually(lambda: not running_containers(one), "no container is running")
    assert table(one)["node1"] == ("Ready", "Drain", "Leader")
    run_cli(one, "node", "update", "--availability", "active", "node1")
    run_cli(one, "service", "scale", f"{JOB}=9")
    assert running_on(cluster, one)["node1"] == 3

    # promoting nodes doesn't affect tasks
    before = {task.id: task.pid for task in one.running_tasks(JOB)}
    run_cli(one, "node", "promote", "node2", "node3")
    cluster.until_ready(3)
    cluster.eventually(
        lambda: managers_at(three) == ["Leader", "Reachable", "Reachable"], "the third manager lists all managers"
    )
    assert {task.id: task.pid for task in two.running_tasks(JOB)} == before

    # a demotion that would lose the quorum is rejected with a hint
    three.kill()
    cluster.eventually(lambda: table(one)["node3"][2] == "Unreachable", "the dead manager is noticed")
    assert "hint:" in refused(one, "node", "demote", "node2")
    three.start()
    cluster.until_ready(3)
    one.converged(JOB)  # the tasks of a node that was down for too long have been rescheduled

    # demoting the leader elects a new one, without affecting tasks
    before = {task.id: task.pid for task in one.running_tasks(JOB)}
    run_cli(two, "node", "demote", "node1")
    cluster.eventually(lambda: one.state == "worker", "the first node is a worker")
    cluster.eventually(lambda: sorted(managers_at(two)) == ["", "Leader", "Reachable"], "one of the others leads")
    assert {task.id: task.pid for task in two.running_tasks(JOB)} == before
    assert all(alive(pid) for pid in before.values())

    # the tasks of a node that leaves are rescheduled
    run_cli(one, "cluster", "leave")
    assert one.state == "idle"
    cluster.eventually(lambda: on_two_nodes(running_on(cluster, two), 9), "the others have taken over")
    assert not running_containers(one)
    cluster.eventually(lambda: "node1" not in table(two), "the node is no longer listed")
    run_cli(two, "node", "demote", "node3")
    assert "hint:" in refused(two, "cluster", "leave")  # the only manager


def managers_at(node: ClusterNode) -> list[str]:
    """Return the manager status column of `node ls`, as run on `node`."""
    return [row[2] for _, row in sorted(table(node).items())]


def on_two_nodes(running: Counter[str], number: int) -> bool:
    return running.keys() == {"node2", "node3"} and running.total() == number


def running_containers(node: ClusterNode) -> list[str]:
    assert node.engine is not None
    return node.engine.docker("ps", "--quiet").split()
