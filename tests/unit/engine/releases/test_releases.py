"""Tests of each stack's list of releases: what adds one, and what is retained."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import FreeStacks, RemoveStack, ScaleService
from stackd.engine.outcome.revisions import latest_revision
from stackd.spec.stack import FailureAction, UpdateConfig
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.releases.releases_support import listed, push, running
from tests.unit.engine.releases.revert_support import a_cluster_with_source

pytestmark = pytest.mark.slow


def test_commit_adds_a_release_only_to_the_stacks_whose_definition_it_changes():
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", wiki="v1")
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER, override=True))
    push(cluster, "two", shop="v1", blog="v2")
    assert listed(cluster) == [(1, "one", "v1")]
    assert listed(cluster, "blog") == [(1, "one", "v1"), (2, "two", "v2")]
    assert latest_revision(cluster.view, "infra").changed == ("blog", "wiki")


def test_every_new_stack_gets_its_release_even_if_the_log_entry_is_full(monkeypatch):
    monkeypatch.setattr("stackd.engine.state.draft.CHANGES_MAX", 6)
    cluster, names = a_cluster_with_source(), [f"s{number}" for number in range(8)]
    push(cluster, "one", settings(0), rounds=8, **dict.fromkeys(names, "v1"))
    assert [listed(cluster, name) for name in names] == [[(1, "one", "v1")]] * 8


@pytest.mark.parametrize(("source", "images"), [("infra", ["v1", "v2"]), ("", ["v2"])])
def test_new_stack_inherits_the_releases_of_a_removed_one_only_from_the_same_owner(source, images):
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1")
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER, override=True))
    cluster.rounds(5)
    cluster.run(a_spec("v2"), source=source)
    assert [image for _, _, image in listed(cluster)] == images


def test_revert_holds_changed_added_and_removed_stacks_through_other_commits():
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", old="v1")
    push(cluster, "bad", shop=BAD, blog="v1", new="v1")
    assert cluster.view.sources.get("infra").hold.commit == "bad"
    push(cluster, "blog", shop=BAD, blog="v2", new="v1")
    assert running(cluster) == {"shop": "v1", "blog": "v2", "old": "v1"}
    latest = latest_revision(cluster.view, "infra")
    assert (latest.state, latest.changed, latest.held) == ("converged", ("blog",), ("new", "old", "shop"))
    cluster.submit(FreeStacks(source="infra", stacks=("new", "old", "shop"), principal=TEST_USER))
    push(cluster, "fix", shop="v3", blog="v2", new="v1")
    assert running(cluster) == {"shop": "v3", "blog": "v2", "new": "v1"}


def test_commit_for_another_stack_neither_prevents_a_revert_nor_is_undone_by_it():
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1")
    push(cluster, "bad", rounds=1, shop=BAD, blog="v1")
    push(cluster, "blog", shop=BAD, blog="v2")
    cluster.new_leader()
    push(cluster, "blog", shop=BAD, blog="v2")
    assert (running(cluster), len(cluster.view.revisions)) == ({"shop": "v1", "blog": "v2"}, 4)


def test_stack_is_reverted_beside_one_that_has_never_worked():
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", tool=BAD)
    push(cluster, "shop", shop="v2", blog="v1", tool=BAD)
    push(cluster, "blog", shop="v2", blog=BAD, tool=BAD)
    assert running(cluster) == {"shop": "v2", "blog": "v1", "tool": ""}


def test_second_try_of_a_bad_file_is_reverted_to_the_hotfix():
    cluster = ToyCluster()
    for image in ("v1", BAD, "hotfix", BAD):
        cluster.run(a_spec(image), settings(1), label=image, reverts=True)
        cluster.rounds(40)
    assert running(cluster) == {"shop": "hotfix"}


def test_other_commits_do_not_retry_a_release_that_its_failure_action_has_rolled_back():
    cluster = a_cluster_with_source()
    cluster.put(replace(cluster.view.sources.get("infra"), reverts=False))
    wanted = replace(settings(1), update=UpdateConfig(failure_action=FailureAction.ROLLBACK))
    push(cluster, "one", wanted, shop="v1", blog="v1")
    push(cluster, "bad", wanted, shop=BAD, blog="v1")
    tasks = cluster.tasks("shop_web")
    push(cluster, "blog", wanted, shop=BAD, blog="v2")
    assert (running(cluster), cluster.tasks("shop_web")) == ({"shop": "v1", "blog": "v2"}, tasks)
    push(cluster, "undo", wanted, shop="v1", blog="v2")
    assert listed(cluster) == [(1, "one", "v1"), (2, "bad", BAD), (3, "undo", "v1")]
