"""Helpers that `test_volumes.py` shares with other tests."""

from __future__ import annotations

from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Mount, MountType
from tests.support.builders.engine import NO_WAIT, TaskSpec, ToyCluster, settings


def a_volume(name: str = "shop_data", **fields: object) -> Mount:
    return Mount(type=MountType.VOLUME, source=name, target="/data", **fields)


def a_database(image: str = "v1", *mounts: Mount, **fields: object) -> TaskSpec:
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts or (a_volume(),)), restart=NO_WAIT, **fields)


def running_on(cluster: ToyCluster, name: str = "shop_web") -> str:
    (task,) = cluster.running(name)
    return task.node_id


def number_of(node_id: str) -> int:
    return int(node_id.removeprefix("node"))


def pending_reason(cluster: ToyCluster, name: str = "shop_web") -> tuple[str, str]:
    (waiting,) = [task for task in cluster.live(name) if cluster.state(task) is TaskState.PENDING]
    status = cluster.view.status_of(waiting.id)
    return status.reason, status.error


def a_running_database(wanted=None, nodes: int = 3, **fields: object) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes, **fields)
    cluster.run(a_database(), wanted or settings(1))
    cluster.settle()
    return cluster
