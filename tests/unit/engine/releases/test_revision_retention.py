"""Tests of revision retention: change lists, manifests, and the content that they reference."""

from __future__ import annotations

import pytest

from stackd.base.time import MINUTE
from stackd.engine.admit.commands.releases.changed_keys import CHANGES_KEPT
from stackd.engine.admit.inputs import RemoveStack, StageContent
from stackd.engine.slots.releases import manifest_retention
from stackd.engine.state.model import Blob, Revision, SpecRow
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.values import Change, ChangeAction
from stackd.spec.diff.key_positions import KeyPosition
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec
from stackd.spec.stack.digest import blob_digest, spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings

TEXT = b"hello"


def revision(cluster: ToyCluster, label: str) -> Revision:
    (found,) = (row for row in cluster.view.revisions.values() if row.label == label)
    return found


def age(cluster: ToyCluster) -> None:
    """Advance the time past the TTL of staged content and trigger garbage collection."""
    cluster.rounds(12, after_ns=MINUTE)
    cluster.new_leader()


def images(cluster: ToyCluster) -> set[str]:
    return {row.spec.container.image for row in cluster.view.specs.values()}


def test_deployment_history_retains_the_definition_and_files_of_a_removed_stack() -> None:
    cluster = ToyCluster()
    cluster.submit(StageContent(blobs=(Blob(digest=blob_digest(TEXT), data=TEXT),)))
    conf = FileManifest(name="shop_conf", digest=blob_digest(TEXT))
    cluster.run(a_spec("v1"), label="c1", objects={"configs": (conf,)})
    cluster.settle()
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    age(cluster)
    (digest,) = revision(cluster, "c1").manifests
    kept = cluster.view.manifests.get(digest)
    assert (kept.stack.name, kept.stack.configs) == ("shop", (conf,))
    assert images(cluster) == {"v1"}
    assert blob_digest(TEXT) in cluster.view.blobs


def test_only_the_latest_deployments_retain_their_stack_definitions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 2)
    cluster = ToyCluster()
    for number in range(1, 5):
        cluster.run(a_spec(f"v{number}"), label=f"c{number}")
        cluster.settle()
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    age(cluster)
    assert [bool(revision(cluster, f"c{number}").manifests) for number in range(1, 5)] == [False, False, True, True]
    assert images(cluster) == {"v3", "v4"}
    assert len(cluster.view.manifests) == 2


def test_rapid_deployments_do_not_accumulate_task_specs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a spec that is still waiting for its deployment is protected by its age."""
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 7)
    monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 7)
    cluster = ToyCluster()
    waiting = a_spec("waiting")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(waiting), spec=waiting),)))
    for number in range(12):
        cluster.run(a_spec(f"v{number}"), label=f"c{number}")
        cluster.settle()
    cluster.new_leader()
    assert images(cluster) == {"waiting", *(f"v{number}" for number in range(5, 12))}

    old = a_spec("v4")  # a deployment that finds its spec missing stages it again
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(old), spec=old),)))
    cluster.run(a_spec("v12"), label="c12")
    cluster.new_leader()
    assert images(cluster) & {"v4", "v5"} == {"v4"}


def test_large_files_from_git_reduce_the_number_of_deployments_retained_for_reverts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Files that two revisions share are counted once."""
    monkeypatch.setattr(manifest_retention, "KEPT_FILES_BYTES", 25)
    cluster = ToyCluster()
    for number, content in enumerate("abcc"):
        mount = Mount(type=MountType.BIND, source="./html", target="/www", size_bytes=10, content=content)
        cluster.run(TaskSpec(container=ContainerSpec(image=f"v{number}", mounts=(mount,))), label=f"c{number}")
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    age(cluster)
    assert [bool(revision(cluster, f"c{number}").manifests) for number in range(4)] == [False, True, True, True]
    assert images(cluster) == {"v1", "v2", "v3"}


def test_large_configs_reduce_the_number_of_deployments_retained_for_reverts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_retention, "KEPT_BYTES", 60_000)
    cluster = ToyCluster()
    for number in range(1, 4):
        data = bytes([number]) * 25_000
        cluster.submit(StageContent(blobs=(Blob(digest=blob_digest(data), data=data),)))
        conf = FileManifest(name="shop_conf", digest=blob_digest(data))
        cluster.run(a_spec(f"v{number}"), label=f"c{number}", objects={"configs": (conf,)})
        cluster.settle()
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    age(cluster)
    assert [bool(revision(cluster, f"c{number}").manifests) for number in range(1, 4)] == [False, True, True]
    assert len(cluster.view.blobs) == 2


def test_identical_stack_definitions_of_several_deployments_are_stored_once() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), source="main", label="c1")
    cluster.run(a_spec("v1"), source="main", label="c2")
    assert revision(cluster, "c1").manifests == revision(cluster, "c2").manifests
    assert len(cluster.view.manifests) == 1


def test_changes_in_the_deployment_history_name_the_stack_file_key_and_its_line() -> None:
    cluster = ToyCluster()
    places = (
        KeyPosition(service="shop_web", key="", file="shop.yaml", line=3),
        KeyPosition(service="shop_web", key="image", file="shop.yaml", line=4),
    )
    cluster.deploy(("web", a_spec("v1"), settings(1)), ("old", a_spec("v1"), settings(1)), label="c1", places=places)
    created = revision(cluster, "c1").changes
    assert created == (
        Change(service="shop_web", action=ChangeAction.CREATE, file="shop.yaml", line=3),
        Change(service="shop_old", action=ChangeAction.CREATE),
    )
    cluster.deploy(("web", a_spec("v2"), settings(3)), label="c2", places=places)
    update = ChangeAction.UPDATE
    assert revision(cluster, "c2").changes == (
        Change(service="shop_web", action=update, key="deploy.replicas", before="1", after="3", file="shop.yaml", line=3),
        Change(service="shop_web", action=update, key="image", before="v1", after="v2", file="shop.yaml", line=4),
        Change(service="shop_old", action=ChangeAction.REMOVE),
    )


def test_long_list_of_changes_in_the_deployment_history_is_truncated() -> None:
    cluster = ToyCluster()
    services = [(f"s{number}", a_spec("v1"), settings(0)) for number in range(CHANGES_KEPT + 5)]
    cluster.deploy(*services, label="c1")
    found = revision(cluster, "c1")
    assert (len(found.changes), found.unlisted) == (CHANGES_KEPT, 5)
