"""The ending of a deployment follows the engine's stored decision about its revert."""

from itertools import groupby

import pytest

from stackd.manager.views.releases.ending import ending_of_revision
from tests.support.builders.engine import CRASHING
from tests.unit.engine.releases.revert_support import a_cluster_with_source, commit


def endings_of_bad_commit(cluster):
    """Deploy a failing commit, and return the stages of its ending, as a reader sees them after each log entry."""
    seen = []
    apply = cluster.store.apply

    def observe(*arguments):
        changes = apply(*arguments)
        for revision in cluster.view.revisions.values():
            if revision.label == "bad":
                ending = ending_of_revision(cluster.view, revision)
                seen.append((ending.state, ending.remaining, ending.decision))
        return changes

    cluster.store.apply = observe
    commit(cluster, "bad", CRASHING)
    cluster.rounds(60)
    return [stage for stage, _ in groupby(seen)]


def a_working_cluster():
    cluster = a_cluster_with_source()
    commit(cluster, "good", "v1")
    cluster.settle()
    return cluster


def test_failure_is_not_over_until_its_revert_is():
    assert endings_of_bad_commit(a_working_cluster()) == [
        ("rolling", "deployment", ""),
        ("failed", "decision", "due"),
        ("rolled_back", "revert", "done"),
        ("rolled_back", "", "done"),
    ]


def test_failure_is_over_once_its_revert_is_refused():
    assert endings_of_bad_commit(a_cluster_with_source())[-2:] == [("failed", "decision", "due"), ("failed", "", "refused")]


@pytest.mark.parametrize("has_worked", [True, False])
def test_new_leader_keeps_the_decision(has_worked):
    cluster = a_working_cluster() if has_worked else a_cluster_with_source()
    last = endings_of_bad_commit(cluster)[-1]
    cluster.new_leader()
    cluster.rounds(3)
    ending = ending_of_revision(cluster.view, next(row for row in cluster.view.revisions.values() if row.label == "bad"))
    assert (ending.state, ending.remaining, ending.decision) == last
