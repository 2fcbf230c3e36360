"""The nodes that are asked to pull an update's image ahead."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PushedImage, SealedLogin
from stackd.manager.dispatcher.image_prefetch import upcoming_pulls
from tests.support.builders.engine import ToyCluster, a_spec, on, settings

DIGEST = f"sha256:{'1' * 64}"


def changed(**fields):
    spec = a_spec("web:1")
    return replace(spec, container=replace(spec.container, **fields))


def pulls_for(spec, first=TaskState.READY, **of_cluster):
    """Begin an update on six nodes, and return the pulls once a task is `first`."""
    cluster = ToyCluster(nodes=6)
    for number in range(1, 7):
        cluster.describe_node(number, executors=("docker",))
    cluster.put(replace(cluster.view.cluster, **of_cluster))
    cluster.run(changed(), settings(6))
    cluster.settle()
    cluster.run(spec, settings(6))
    cluster.report(cluster.live()[1], first)
    return [(pull.node_id, pull.request.image) for pull in upcoming_pulls(cluster.view, cluster.service())]


def test_nodes_without_a_new_task_pull_the_pinned_image_once_one_node_has_it():
    assert pulls_for(changed(digest=DIGEST)) == [(f"node{number}", f"web:1@{DIGEST}") for number in (3, 4, 5, 6)]
    assert pulls_for(changed(digest=DIGEST), TaskState.PREPARING) == []


@pytest.mark.parametrize(
    "spec",
    [
        changed(env=("A=1",)),
        changed(image=DIGEST),
        changed(image="web:2", pull_policy="never"),
        replace(changed(image="web:2"), placement=on("node.id == node1")),
    ],
)
def test_no_node_pulls_what_it_will_not_need_from_a_registry(spec):
    assert pulls_for(spec) == []


def test_registry_is_not_asked_for_a_pushed_image_or_without_its_login():
    spec = changed(image="registry.example/web:2")
    assert pulls_for(spec)
    assert not pulls_for(spec, images=(PushedImage(name=spec.container.image, content="", size_bytes=1, pushed_at=1),))
    assert not pulls_for(spec, logins=(SealedLogin(registry="registry.example", sealed=b"", created_at=1),))
