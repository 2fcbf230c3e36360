"""The data directory that each release has really written converts whole."""

from __future__ import annotations

import random
import sys
import tarfile
from pathlib import Path

import pytest

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL, required_level
from stackd.daemon.recovery import restore_entries
from stackd.engine.admit.inputs import FullPass
from stackd.engine.state.store import Store
from stackd.engine.state.view import TABLE_OF
from stackd.engine.step import step
from stackd.engine.upgrade.slices import conversion_slices
from tests.released.applied import state_at

ARCHIVES = sorted((Path(__file__).parents[3] / "released").glob("*/data.tar.gz"))


@pytest.fixture(params=ARCHIVES, ids=lambda archive: archive.parent.name)
def store(request, tmp_path):
    with tarfile.open(request.param) as archive:
        archive.extractall(tmp_path, [member for member in archive if not member.isdev()])
    return Store.restore(state_at(tmp_path / "data", "", sys.maxsize))


def keys(view):
    return {(name, row.key) for name in TABLE_OF.values() for row in view.tables[name].values()}


def work(view):
    services = {row.id: (row.spec, row.settings, row.iteration) for row in view.services.values()}
    return services, {task.id: (task.spec, task.desired) for task in view.tasks.values()}


def test_the_data_of_every_release_is_recorded():
    assert len(ARCHIVES) >= 10


def test_new_leader_loses_no_record_and_changes_no_task(store):
    view = store.view
    keys_before, work_before = keys(view), work(view)
    for decision in conversion_slices(view, view.now, random.Random(1)):
        assert decision.faults == ()
        assert all(required_level(row).level <= OLDEST_LEVEL for row in decision.transaction.puts)
        store.apply_decoded(store.index + 1, decision.transaction)
    assert view.cluster.feature_level == OLDEST_LEVEL
    assert all(revision.changed is not None for revision in view.revisions.values())

    first_step = step(view, [FullPass()], view.now, random.Random(2))
    store.apply_decoded(store.index + 1, first_step.transaction)
    assert (first_step.faults, store.undecodable) == ((), 0)
    assert keys_before <= keys(view)
    assert work(view) == work_before
    assert list(conversion_slices(view, view.now, random.Random(3))) == []


def test_restore_converts_the_records_before_it_raises_the_level(store):
    view = store.view
    keys_before, work_before = keys(view), work(view)
    for entry in restore_entries(store, view.now, random.Random(1)):
        store.apply(store.index + 1, entry)
    assert (view.cluster.feature_level, store.undecodable) == (FEATURE_LEVEL, 0)
    assert all(revision.changed is not None for revision in view.revisions.values())
    assert keys_before <= keys(view)
    assert work(view) == work_before
