"""Tests of each stack's list of releases: what adds one, what is retained, and what an upgrade finds."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, RemoveStack, ScaleService
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.release_history import release_images, releases_of
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.test_moved_sources import INFRA
from tests.unit.engine.test_revert import a_cluster_with_source


def push(cluster, label, wanted=None, **images):
    """Deploy a commit that has these stacks, each with one service, and let it take its course."""
    parts = [
        cluster.deployment(("web", a_spec(image), wanted or settings(1)), stack=name, source="infra", principal=INFRA)
        for name, image in images.items()
    ]
    prune = tuple(row.name for row in cluster.view.stacks.values() if row.name not in images)
    cluster.submit(replace(parts[0], label=label, stacks=tuple(part.stacks[0] for part in parts), prune=prune))
    cluster.rounds(40)


def listed(cluster, stack="shop"):
    return [(one.number, one.label, release_images(cluster.view, one)["web"]) for one in releases_of(cluster.view, stack)]


def test_commit_adds_a_release_only_to_the_stacks_whose_definition_it_changes():
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", wiki="v1")
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER, override=True))
    push(cluster, "two", shop="v1", blog="v2")
    assert listed(cluster) == [(1, "one", "v1")]
    assert listed(cluster, "blog") == [(1, "one", "v1"), (2, "two", "v2")]
    assert latest_revision(cluster.view, "infra").changed == ("blog", "wiki")


def test_upgrade_stores_the_releases_that_the_revisions_imply():
    cluster = a_cluster_with_source(7)
    push(cluster, "one", shop="v1", blog="v1")
    push(cluster, "two", shop="v1", blog="v2")
    push(cluster, "bad", shop=BAD, blog="v2")
    implied, tasks = releases_of(cluster.view, "shop"), cluster.running()
    assert listed(cluster) == [(1, "one", "v1"), (2, "bad", BAD), (3, "one", "v1")]
    assert [(one.state, one.restores) for one in implied] == [("converged", 0), ("failed", 0), ("converged", 1)]
    assert not cluster.view.releases
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert (cluster.view.stored_releases("shop"), cluster.running()) == (implied, tasks)


def test_upgrade_rebuilds_a_running_release_whose_definition_was_evicted():
    cluster = ToyCluster(level=7)
    cluster.run(a_spec("v1"), label="one")
    cluster.settle()
    cluster.put(replace(latest_revision(cluster.view, ""), manifests=()))
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert listed(cluster) == [(1, "one", "v1")]


@pytest.mark.parametrize(("source", "images"), [("infra", ["v1", "v2"]), ("", ["v2"])])
def test_new_stack_inherits_the_releases_of_a_removed_one_only_from_the_same_owner(source, images):
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1")
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER, override=True))
    cluster.rounds(5)
    cluster.run(a_spec("v2"), source=source)
    assert [image for _, _, image in listed(cluster)] == images
