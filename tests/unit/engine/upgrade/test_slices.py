"""Tests of how a conversion is cut into log entries, and of the writer that commits them."""

from __future__ import annotations

import asyncio
import random
from functools import cache

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL, required_level
from stackd.base.records import encode
from stackd.daemon.recovery import restore_entries
from stackd.engine.admit.inputs import RaiseLevel, ScaleService
from stackd.engine.state.draft import BYTES_MAX, CHANGES_MAX
from stackd.engine.state.faults import FAULT
from stackd.engine.state.model import Cluster
from stackd.engine.state.store import Store
from stackd.engine.upgrade.slices import conversion_slices
from stackd.raft.consensus import NotLeader, OutcomeUnknown
from stackd.raft.entry import MAX_ENTRY_BYTES, StorageFailed
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.live_manager import LiveManager, play
from tests.support.raft.memory_consensus import MemoryConsensus, MemoryLog
from tests.unit.engine.releases.releases_support import push
from tests.unit.engine.releases.revert_support import a_cluster_with_source
from tests.unit.engine.upgrade.old_records_support import age, records

pytestmark = pytest.mark.slow

LABELS = tuple((f"test.example.label-{number}", "x" * 60) for number in range(40))


@cache
def old_snapshot(stacks: int) -> bytes:
    """Return a state of feature level 5 whose stacks were each applied twice, and have a running service with many labels."""
    cluster = ToyCluster(3, checked=False)
    for replicas in (0, 1):
        for number in range(stacks):
            cluster.deploy(("web", a_spec(f"v{replicas}"), settings(replicas, labels=LABELS)), stack=f"s{number}")
        cluster.rounds(10)
    age(cluster, 5)
    return b"".join(cluster.store.freeze().chunks())


def convert(store, *, restarts=False):
    """Apply the slices, and return them. With `restarts`, a new leader begins after each one."""
    transactions = []
    slices = conversion_slices(store.view, store.view.now, random.Random(1))
    while (decision := next(slices, None)) is not None:
        assert decision.faults == ()
        transactions.append(decision.transaction)
        store.apply(store.index + 1, encode(decision.transaction))
        if restarts:
            slices = conversion_slices(store.view, store.view.now, random.Random(1))
    return transactions


def test_300_stacks_convert_in_several_entries_and_only_the_last_raises_the_level():
    store = Store.restore(old_snapshot(300))
    before = records(store.view)
    tasks = dict(store.view.tasks)
    transactions = convert(store)
    assert len(transactions) > 1
    for transaction in transactions:
        assert len(transaction.puts) <= CHANGES_MAX
        assert len(encode(transaction)) <= BYTES_MAX + 100 < MAX_ENTRY_BYTES
        assert all(required_level(row).level <= OLDEST_LEVEL for row in transaction.puts)
    assert not any(isinstance(row, Cluster) for transaction in transactions[:-1] for row in transaction.puts)
    assert store.view.cluster.feature_level == OLDEST_LEVEL
    assert all(store.view.stored_releases(name) for name in store.view.stacks)
    assert before.keys() <= records(store.view).keys()
    assert (len(tasks), dict(store.view.tasks)) == (300, tasks)


def test_300_stacks_convert_alike_with_a_new_leader_after_each_entry():
    whole, interrupted = Store.restore(old_snapshot(300)), Store.restore(old_snapshot(300))
    assert convert(whole) == convert(interrupted, restarts=True)


def test_restore_of_300_stacks_stays_within_the_size_of_a_log_entry():
    store = Store.restore(old_snapshot(300))
    entries = restore_entries(store, store.view.now, random.Random(1))
    for entry in entries:
        store.apply(store.index + 1, entry)
    assert len(entries) > 2
    assert max(map(len, entries)) <= MAX_ENTRY_BYTES
    assert store.view.cluster.feature_level == FEATURE_LEVEL
    assert all(store.view.stored_releases(name) for name in store.view.stacks)


def a_cluster_with_a_hold(level):
    cluster = a_cluster_with_source()
    push(cluster, "one", shop="v1", blog="v1", old="v1")
    push(cluster, "bad", shop=BAD, blog="v1", new="v1")
    age(cluster, level)
    return cluster


@pytest.mark.parametrize("level", [1, 7, 8])
def test_result_is_the_same_wherever_the_leader_changes(monkeypatch, level):
    whole = a_cluster_with_a_hold(level).store
    interrupted = whole.fork()
    convert(whole)
    monkeypatch.setattr("stackd.engine.upgrade.slices.CHANGES_MAX", 1)
    convert(interrupted, restarts=True)
    assert records(interrupted.view) == records(whole.view)


def test_old_forms_are_converted_at_the_level_of_the_previous_release_and_not_looked_for_above_it():
    cluster = ToyCluster(level=OLDEST_LEVEL)
    cluster.run()
    old_form = replace(cluster.view.stacks["shop"], loose_pins=(("shop_web", "pin_image"),))
    cluster.put(old_form)
    assert (cluster.convert(), cluster.convert()) == (1, 0)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    cluster.put(old_form)
    assert cluster.convert() == 0


def test_record_that_cannot_be_converted_is_reported_and_holds_up_no_other(monkeypatch):
    def fail(*_):
        raise ValueError("odd record")

    cluster = a_cluster_with_a_hold(7)
    monkeypatch.setattr("stackd.engine.upgrade.releases.implied_releases", fail)
    (decision,) = conversion_slices(cluster.view, cluster.now, cluster.entropy)
    cluster.store.apply(cluster.store.index + 1, encode(decision.transaction))
    assert [stage for stage, _ in decision.faults] == ["store_implied_releases"]
    assert cluster.event_kinds()[-1] == FAULT
    assert all(revision.changed is not None for revision in cluster.view.revisions.values())


class TroubledConsensus(MemoryConsensus):
    """Consensus that fails every other one of its first proposals, and asks for a change before each."""

    def __init__(self, manager, trouble):
        super().__init__(manager.log, delay_seconds=0.001)
        self.manager, self.trouble, self.proposals = manager, trouble, 0

    async def propose(self, data, term):
        self.proposals += 1
        if self.proposals < 8:
            with pytest.raises(NotLeader):
                await self.manager.writer.submit(ScaleService(name="shop_web", replicas=9, principal=TEST_USER, override=True))
        if self.proposals not in (2, 4, 6):
            return await super().propose(data, term)
        if self.trouble == "full disk":
            raise StorageFailed("the log is full")
        await super().propose(data, term)
        if self.trouble == "election":
            self.step_down()
            asyncio.get_running_loop().call_later(0.1, self.lead)
        raise OutcomeUnknown("nobody knows")


@pytest.mark.parametrize("trouble", ["full disk", "unknown outcome", "election"])
def test_writer_admits_nothing_until_all_is_converted(monkeypatch, trouble):
    monkeypatch.setattr("stackd.engine.upgrade.slices.CHANGES_MAX", 1)
    cluster = a_cluster_with_a_hold(6)
    manager = LiveManager(MemoryLog(snapshot=b"".join(cluster.store.freeze().chunks()), snapshot_index=cluster.store.index))
    manager.consensus = TroubledConsensus(manager, trouble)
    cluster.convert()

    async def story(manager):
        assert manager.consensus.proposals > 8
        assert manager.view.cluster.feature_level == OLDEST_LEVEL
        assert dict(manager.view.sources) == dict(cluster.view.sources)
        assert manager.view.releases.keys() == cluster.view.releases.keys()
        assert manager.service().settings.replicas == 1

    play(story, manager, node=False)
