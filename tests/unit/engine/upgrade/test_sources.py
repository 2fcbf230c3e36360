"""Tests of the conversion of sources and their statuses."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import RaiseLevel, SuspendSource
from stackd.engine.state.sources.cluster_file_entries import declared_commit
from stackd.engine.state.sources.progress import refused_stacks_of, waits_of
from stackd.engine.state.sources.reasons import sync_error
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Reason, SkippedFile, Wait, WaitReason
from stackd.engine.state.values.pending_changes import PendingChange, RefusedStack, SyncProgress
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


TYPO = SkippedFile(path="shop.yaml", reason='shop.yaml:3:5: unknown key "prots"', stack="shop")
HELD = SkippedFile(path="db.yaml", reason="the commit is waiting: db_data would be unused", stack="db", is_held=True)
NO_STACK = SkippedFile(path="notes.yaml", reason="has no services")


def raise_level(cluster, status):
    """Store a status as stackd 2.0 has, and return it once the cluster has left that release's level."""
    upgrade(cluster)
    cluster.put(status)
    assert cluster.convert() == 0
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert (cluster.convert(), cluster.convert()) == (1, 0)
    return cluster.view.source_statuses["infra"]


@pytest.mark.parametrize(
    ("first", "second", "code"), [(TYPO, HELD, "source.stack.skipped"), (HELD, TYPO, "volume.in_use")], ids=["typo", "held"]
)
def test_skipped_and_held_stacks_get_reasons_when_the_level_rises_and_clients_see_the_same_error(cluster, first, second, code):
    error = f"skipped stack {first.stack} (and 1 more): {first.reason}"
    status = raise_level(cluster, a_status(cluster, error=error, error_code=code, skipped=(first, second, NO_STACK)))
    assert (status.error, status.error_code) == ("", "")
    assert sync_error(status) == (code, error)
    files = {file.stack: file for file in status.skipped}
    assert files["shop"].reasons == (Reason(code="source.stack.skipped", message='unknown key "prots"', place="shop.yaml:3:5"),)
    assert [file.stack for file in status.skipped if file.waits_for_data] == ["db"]
    assert files[""] == NO_STACK


@pytest.mark.parametrize("code", ["source.git.failed", "volume.orphaned"])
def test_own_error_of_a_source_stays_beside_a_held_stack_when_the_level_rises(cluster, code):
    status = raise_level(cluster, a_status(cluster, error="it failed", error_code=code, skipped=(HELD,)))
    assert (status.error, status.error_code) == ("it failed", code)
    assert status.skipped[0].waits_for_data


def test_waiting_removals_get_reasons_when_the_level_rises_and_other_changes_keep_their_gates(cluster):
    gate = Wait(stack="blog", reason=WaitReason.APPROVAL, definition="d1")
    progress = SyncProgress(
        pending=(PendingChange(stack="blog", definition="d1", commit="one", approved="d1", gates=(gate,)),),
        refused_stacks=(RefusedStack(stack="shop", removals=("store",)),),
    )
    status = raise_level(cluster, a_status(cluster, held_prune=("store", "wiki"), skipped=(TYPO,), progress=progress))
    assert [(reason.subject, reason.message) for reason in status.removals] == [
        ("store", "the removal of store is waiting: the new stack shop is skipped, and may replace store"),
        ("wiki", "the removal of wiki is waiting for approval"),
    ]
    assert (status.held_prune, status.progress) == ((), progress)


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
