"""An unhealthy node reports its condition, has its tasks rescheduled, and becomes ready again after recovery."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from stackd.agent.node_health import RECOVERY_FIRST_SECONDS
from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.engine.state.values import Availability
from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net", "docker")

JOB = "work_job"
IMAGE = "python:3-alpine"
DOWN_SECONDS = 28.0
"""Maximum time from a Docker Engine failure until its node is marked as down and its tasks are rescheduled."""


@pytest.fixture(scope="module")
def engine() -> Iterator[PrivateDockerd]:
    with private_dockerd(hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


@pytest.fixture(scope="module")
def cluster(engine: PrivateDockerd) -> Iterator[Cluster]:
    """Start three managers. The first uses the Docker executor."""
    with cluster_of(3, engines=[engine]) as cluster:
        cluster.form(3)
        yield cluster


def deploy(cluster: Cluster, release: str, replicas: int = 3) -> None:
    manager = cluster[1]
    file = manager.home / "stack.yaml"
    file.write_text(workers(release, replicas=replicas))
    done = manager.cli("apply", "-f", file)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"


def task_nodes(cluster: Cluster) -> list[str]:
    """Return the node of each task whose observed and desired states are both running."""
    return sorted(task.node for task in cluster[1].running_tasks(JOB) if task.desired_state == "running")


def spread(cluster: Cluster, release: str) -> None:
    """Deploy a release, and check that each node, including the Docker node, runs one task."""
    cluster.until_ready(3)
    deploy(cluster, release)
    assert task_nodes(cluster) == ["node1", "node2", "node3"]


def test_brief_docker_engine_hang_does_not_reschedule_tasks(cluster: Cluster, engine: PrivateDockerd) -> None:
    spread(cluster, "1")
    before = {task.id for task in cluster[1].running_tasks(JOB)}
    engine.signal(signal.SIGSTOP)
    try:
        view = cluster.eventually(
            lambda: (one := cluster[1].nodes()["node1"]).state != "ready" and one, "the node reports the problem"
        )
    finally:
        engine.signal(signal.SIGCONT)  # resume immediately: a long hang would get the tasks rescheduled
    assert "Docker engine" in view.message
    cluster.eventually(
        lambda: cluster[1].nodes()["node1"].state == "ready",
        "the node is ready again without a probation period",
        RECOVERY_FIRST_SECONDS - 1,
    )
    assert {task.id for task in cluster[1].running_tasks(JOB)} == before


def test_node_reports_a_docker_engine_whose_containerd_hangs(cluster: Cluster, engine: PrivateDockerd) -> None:
    spread(cluster, "containerd")
    containerd = int((engine.directory / "exec/containerd/containerd.pid").read_text())
    os.kill(containerd, signal.SIGSTOP)
    try:
        cluster.eventually(lambda: "Docker engine" in cluster[1].nodes()["node1"].message, "the node reports the problem", 90)
        for command in (("node", "ls"), ("status",)):
            assert "Docker engine" in cluster[1].cli(*command).out
    finally:
        os.kill(containerd, signal.SIGCONT)
    cluster.eventually(lambda: cluster[1].nodes()["node1"].state == "ready", "the node is ready again", 90)


@pytest.mark.parametrize("how", [signal.SIGSTOP, signal.SIGKILL])
def test_docker_engine_failure_reschedules_tasks_without_blocking_updates_or_drains(
    cluster: Cluster, engine: PrivateDockerd, how: signal.Signals
) -> None:
    spread(cluster, f"before {how.name}")
    began = time.monotonic()
    if how is signal.SIGSTOP:
        engine.signal(how)
    else:
        engine.kill()
    try:
        cluster.eventually(lambda: cluster[1].nodes()["node1"].state == "down", "its node is down")
        assert time.monotonic() - began <= DOWN_SECONDS
        cluster.eventually(
            lambda: task_nodes(cluster) in (["node2", "node2", "node3"], ["node2", "node3", "node3"]),
            "the tasks are rescheduled",
        )
        deploy(cluster, f"during {how.name}")
        with cluster[1].client() as client:
            client.call(UPDATE_NODE, UpdateNodeRequest(name="node3", availability=Availability.DRAIN))
            try:
                cluster.eventually(lambda: task_nodes(cluster) == ["node2"] * 3, "another node can be drained")
            finally:
                client.call(UPDATE_NODE, UpdateNodeRequest(name="node3", availability=Availability.ACTIVE))
    finally:
        if how is signal.SIGSTOP:
            engine.signal(signal.SIGCONT)
        else:
            engine.start()
    cluster.eventually(lambda: cluster[1].nodes()["node1"].state == "ready", "the node is ready after its probation period", 90)
    cluster.eventually(lambda: not engine.docker("ps", "--quiet").strip(), "the node's old containers are stopped")


def test_node_with_a_full_disk_keeps_its_tasks_and_new_tasks_run_elsewhere(tmp_path: Path) -> None:
    with small_disk(tmp_path / "node3") as disk, cluster_of(3, home=tmp_path, started=False) as cluster:
        cluster.start()
        cluster.form(1)
        manager = cluster[0]
        file = manager.home / "stack.yaml"
        file.write_text(workers(replicas=3))
        assert manager.cli("apply", "-f", file).code == 0
        (there,) = [task for task in manager.running_tasks(JOB) if task.node == "node3"]

        filling = disk / "filling"
        fill(filling)
        done = manager.cli("service", "scale", f"{JOB}=9", "--timeout", "100s", seconds=120)
        assert done.code == 0, f"{done.err}\n{cluster.report()}"
        tasks = manager.running_tasks(JOB)
        assert [task.id for task in tasks if task.node == "node3"] == [there.id]
        assert len(tasks) == 9
        why = "node3 is unhealthy: data directory is not writable"
        cluster.eventually(lambda: why in manager.cli("status").out, "`stackd status` shows the reason")

        filling.unlink()
        cluster.eventually(lambda: manager.nodes()["node3"].state == "ready", "the node is ready again")
        assert "data directory" not in manager.cli("status").out


@contextmanager
def small_disk(place: Path) -> Iterator[Path]:
    """Mount a 16 MiB tmpfs at the given path for the duration of the block."""
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "small", str(place)], check=True)
    try:
        yield place
    finally:
        subprocess.run(["umount", "--lazy", str(place)], check=True)


def fill(file: Path) -> None:
    """Write to `file` until its file system is full."""
    with file.open("wb", buffering=0) as filling, contextlib.suppress(OSError):
        while filling.write(bytes(4096)):
            pass
