"""Tests of the conversion of revisions, releases and holds."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ForceUpdate
from stackd.engine.outcome.revisions import has_converged, last_good_revision, latest_revision
from stackd.engine.state.releases.history import releases_of
from stackd.engine.state.values import RevisionState
from stackd.spec.stack import FailureAction, UpdateConfig
from tests.support.builders.engine import BAD, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.jobs import migrations_support as migrations
from tests.unit.engine.releases.releases_support import listed, push, running
from tests.unit.engine.releases.revert_support import a_cluster_with_source
from tests.unit.engine.releases.revision_results_support import release
from tests.unit.engine.upgrade.old_records_support import age, upgrade


def revision(cluster, label):
    return next(row for row in cluster.view.revisions.values() if row.label == label)


@pytest.mark.parametrize("level", [6, 7])
def test_revisions_imply_the_releases(level):
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1")
    push(cluster, "two", shop="v1", blog="v2")
    push(cluster, "bad", shop=BAD, blog="v2")
    age(cluster, level)
    upgrade(cluster)
    assert listed(cluster) == [(1, "one", "v1"), (2, "bad", BAD), (3, "one", "v1")]
    results = [(one.state, one.restores) for one in releases_of(cluster.view, "shop")]
    assert results == [("converged", 0), ("failed", 0), ("converged", 1)]
    assert revision(cluster, "bad").cause.service == "shop_web"


def test_running_release_whose_definition_was_evicted_is_rebuilt():
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), label="one")
    cluster.settle()
    cluster.put(replace(latest_revision(cluster.view, ""), manifests=()))
    age(cluster, 7)
    upgrade(cluster)
    assert listed(cluster) == [(1, "one", "v1")]


@pytest.mark.parametrize("level", [6, 7, 11])
def test_hold_of_a_commit_keeps_out_its_changed_added_and_removed_stacks(level):
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", old="v1")
    push(cluster, "bad", shop=BAD, blog="v1", new="v1")
    age(cluster, level)
    upgrade(cluster)
    push(cluster, "blog", shop=BAD, blog="v2", new="v1")
    assert running(cluster) == {"shop": "v1", "blog": "v2", "old": "v1"}
    latest = latest_revision(cluster.view, "infra")
    assert (latest.state, latest.changed, latest.held) == ("converged", ("blog",), ("new", "old", "shop"))


@pytest.mark.parametrize("level", [7, 8])
def test_release_that_a_failure_action_has_rolled_back_is_held(level):
    careful = settings(update=UpdateConfig(monitor_ns=0, failure_action=FailureAction.ROLLBACK))
    cluster = a_cluster_with_source()
    cluster.put(replace(cluster.view.sources["infra"], reverts=False))
    push(cluster, "one", careful, shop="v1")
    push(cluster, "bad", careful, shop=BAD)
    age(cluster, level)
    assert cluster.view.sources["infra"].held_stacks == ()
    upgrade(cluster)
    assert [(hold.stack, hold.commit) for hold in cluster.view.sources["infra"].held_stacks] == [("shop", "bad")]


@pytest.mark.parametrize("level", [6, 7])
def test_failure_that_an_earlier_release_has_left_alone_is_not_reverted(level):
    cluster = ToyCluster()
    for label, image in (("one", "v1"), ("two", BAD)):
        cluster.deploy(("web", a_spec(label), settings()), ("worker", a_spec(image), settings()), label=label)
        cluster.rounds(30)
    cluster.put(replace(revision(cluster, "two"), reverts=True))
    age(cluster, level)
    upgrade(cluster)
    cluster.rounds(30)
    assert (len(cluster.view.revisions), cluster.images()) == (2, ["two"])


def judge_by_changed_services_only(cluster, label):
    cluster.put(replace(revision(cluster, label), state=RevisionState.CONVERGED, message=""))


def test_commit_that_was_marked_converged_despite_a_failed_migration_is_no_rollback_target():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "two", "v2", migration=FLAPPING)
    release(cluster, "unrelated", "v2", migration=FLAPPING, proxy="p2")
    release(cluster, "three", "v3", proxy="p2")
    age(cluster, 6)
    judge_by_changed_services_only(cluster, "unrelated")
    upgrade(cluster)
    assert last_good_revision(cluster.view, "infra").label == "one"
    assert not has_converged(cluster.view, "infra", "unrelated")


def test_such_a_commit_keeps_its_result_if_the_migration_has_run_since():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    cluster.broken.add(ENDING)
    release(cluster, "two", "v2")
    release(cluster, "unrelated", "v2", proxy="p2")
    cluster.broken.clear()
    cluster.submit(ForceUpdate(name="shop_migrate", principal=TEST_USER))
    cluster.settle()
    release(cluster, "three", "v2", proxy="p3")
    age(cluster, 6)
    judge_by_changed_services_only(cluster, "unrelated")
    upgrade(cluster)
    assert has_converged(cluster.view, "infra", "unrelated")


def test_git_revert_runs_no_migration_after_a_rollback_that_left_the_job_as_it_was():
    cluster = ToyCluster()
    for version in ("v1", "v2"):
        migrations.release(cluster, version)
        cluster.settle()
    job = cluster.service("shop_migrate")
    tasks = [row for task in cluster.tasks("shop_migrate") for row in (task, cluster.view.status_of(task.id))]
    migrations.release(cluster, "v1", back_from="v2")
    cluster.settle()
    cluster.put(job, *tasks)
    age(cluster, 6)
    upgrade(cluster)
    reply = migrations.release(cluster, "v1", label="git revert")
    cluster.settle()
    assert (migrations.attempts(cluster), migrations.result_of(cluster, reply)) == (["v1", "v2"], "converged")
