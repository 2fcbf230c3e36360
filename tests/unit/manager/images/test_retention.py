"""Tests of which images nodes and managers must keep."""

from __future__ import annotations

from stackd.base.time import HOUR, Duration, Instant
from stackd.engine.admit.inputs import PutSource, SetImages, UpdateCluster
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, PushedImage, SourceKind
from stackd.manager.images.retention import expired_images, retained_images
from stackd.manager.views.images.pushed_images import pushed_image_problems
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec


def test_nodes_keep_the_current_and_previous_images_and_those_of_two_rollback_targets() -> None:
    cluster = ToyCluster()
    cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
    for image in ("web:0", "web:1", "docker.io/library/web:2"):
        cluster.run(a_spec(image), source="main")
        cluster.settle()
    for image in (BAD, "web:4", "web:5"):  # none of them gets the time to converge
        cluster.run(a_spec(image), source="main")
        cluster.rounds(1)
    assert retained_images(cluster.view) == ("web:1", "web:2", "web:5")  # web:4 never worked, so no rollback needs it


def test_pushed_images_expire_only_with_a_retention_period_and_only_if_nothing_references_them() -> None:
    cluster = ToyCluster()
    pushed = {"web:1": 0, "web:2": 0, "unused:1": 0, "recent:1": 2 * HOUR}
    images = (
        PushedImage(name=name, content=name, size_bytes=1, pushed_at=Instant(cluster.now + at)) for name, at in pushed.items()
    )
    cluster.submit(SetImages(images=tuple(images), principal=TEST_USER))
    for image in ("web:1", "web:2"):
        cluster.run(a_spec(image))
        cluster.settle()
    later = Instant(cluster.now + 2 * HOUR)
    assert expired_images(cluster.view, later) == ()
    assert cluster.submit(UpdateCluster(principal=TEST_USER, pushed_image_retention_ns=Duration(-1))).code == "cluster.setting"
    cluster.submit(UpdateCluster(principal=TEST_USER, pushed_image_retention_ns=HOUR))
    assert expired_images(cluster.view, later) == ("unused:1",)


def test_push_at_the_limit_is_announced_and_evicts_the_oldest_unneeded_image_only_with_a_retention_period() -> None:
    cluster = ToyCluster()

    def push(*tags: int):
        images = tuple(PushedImage(name=f"web:{tag}", content="c", size_bytes=1, pushed_at=cluster.now) for tag in tags)
        return cluster.submit(SetImages(images=images, principal=TEST_USER))

    def hints() -> list[str]:
        return [one.next for one in pushed_image_problems(cluster.view, cluster.now)]

    push(*range(100))
    cluster.run(a_spec("docker.io/library/web:0"))
    assert hints() == []
    push(*range(100, 160))
    assert "--pushed-image-retention 720h`" in hints()[0]
    assert "`stackd image rm --pushed web:1`" in hints()[0]
    push(*range(160, 256))
    assert push(256).code == "cluster.setting"

    cluster.submit(UpdateCluster(principal=TEST_USER, pushed_image_retention_ns=HOUR))
    assert hints() == []
    assert push(*range(300, 540)).code == "cluster.setting", "the latest pushes stay"
    push(1, 256)
    assert {one.name for one in cluster.view.cluster.images} == {f"web:{tag}" for tag in range(257) if tag != 2}
