"""Tests of the conversion of sources and their statuses."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import HOUR
from stackd.engine.admit.inputs import SuspendSource
from stackd.engine.state.sources.cluster_file_entries import declared_commit
from stackd.engine.state.sources.progress import refused_stacks_of, waits_of
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import SkippedFile, Wait, WaitReason
from tests.support.builders.engine import TEST_USER
from tests.unit.engine.releases.revert_support import a_cluster_with_source, commit
from tests.unit.engine.upgrade.old_records_support import age, upgrade

ADVICE = "check `stackd plan --source infra`, then run `stackd source resume infra`"


@pytest.fixture
def cluster():
    cluster = a_cluster_with_source()
    age(cluster, 12)
    return cluster


def source(cluster):
    return cluster.view.sources["infra"]


def a_status(cluster, **fields):
    return SourceStatus(name="infra", at=cluster.now, seen="two", **fields)


def test_ordinary_source_keeps_syncing(cluster):
    age(cluster, 7)
    upgrade(cluster)
    assert source(cluster).suspension is None


def test_source_that_found_fewer_files_is_suspended_once(cluster):
    cluster.put(replace(source(cluster), new_names=False))
    upgrade(cluster)
    assert "app.compose.yaml" in source(cluster).suspension.reason
    assert source(cluster).suspension.reason.endswith(ADVICE)
    cluster.submit(SuspendSource(name="infra", principal=TEST_USER, resume=True))
    upgrade(cluster)
    assert source(cluster).suspension is None


def test_suspension_of_such_a_source_no_longer_ends_by_itself(cluster):
    cluster.submit(SuspendSource(name="infra", principal=TEST_USER, reason="sale", span_ns=HOUR))
    cluster.put(replace(source(cluster), new_names=False))
    upgrade(cluster)
    suspension = source(cluster).suspension
    assert (suspension.until, suspension.principal) == (0, TEST_USER)
    assert suspension.reason.startswith("sale; ")
    assert suspension.reason.endswith(ADVICE)


def test_directory_that_was_not_being_read_is_suspended(cluster):
    cluster.put(a_status(cluster, error="on another manager", error_code="source.elsewhere"))
    upgrade(cluster)
    assert source(cluster).suspension.reason.endswith(f"may be out of date; {ADVICE}")
    assert cluster.view.source_statuses["infra"].error == ""


def test_waiting_changes_keep_their_commit_and_their_approval(cluster):
    waits = (
        Wait(stack="shop", reason=WaitReason.APPROVAL, definition="d1", commit="one", group="one"),
        Wait(stack="blog", reason=WaitReason.WINDOW, definition="d2", commit="two", group="two", is_approved=True),
    )
    cluster.put(a_status(cluster, waits=waits))
    age(cluster, 9)
    upgrade(cluster)
    assert waits_of(cluster.view.source_statuses["infra"]) == waits


def test_held_removals_keep_waiting_for_a_skipped_stack(cluster):
    cluster.put(a_status(cluster, held_prune=("old",), skipped=(SkippedFile(path="new.yaml", reason="invalid", stack="new"),)))
    age(cluster, 11)
    upgrade(cluster)
    assert [(one.stack, one.removals) for one in refused_stacks_of(cluster.view.source_statuses["infra"])] == [
        ("new", ("old",))
    ]


def test_commit_of_the_cluster_file_is_taken_from_the_history(cluster):
    for label in ("one", "two"):
        commit(cluster, label, label)
        cluster.settle()
    settings = cluster.view.cluster
    declaration = replace(settings.declaration, owned=(("settings.history", "digest"),))
    cluster.put(replace(source(cluster), manages_cluster=True), replace(settings, declaration=declaration))
    age(cluster, 7)
    cluster.convert()
    assert declared_commit(cluster.view) == "two"
