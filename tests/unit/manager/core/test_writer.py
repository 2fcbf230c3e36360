"""Tests of the writer loop: batching, replies, and handling of log write failures."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

import pytest

from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import Entropy, NodeId, ServiceId
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import (
    Applied,
    Input,
    Rejected,
    ReportNode,
    ReportSource,
    ReportTasks,
    ScaleService,
    StageContent,
    Wake,
)
from stackd.engine.state.model import Blob, Service
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Changes, View
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.engine.step import Decision
from stackd.manager.core.inbox import BATCH_BYTES, BATCH_LIMIT, INBOX_LIMIT, Inbox, Submission
from stackd.manager.core.timers import Timers
from stackd.raft.consensus import NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.entry import MAX_ENTRY_BYTES, StorageFailed
from stackd.spec.stack import RestartCondition
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.live_manager import NODE, LiveManager, play
from tests.support.raft.memory_consensus import MemoryConsensus, MemoryLog
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack


def a_source_report(number: int) -> ReportSource:
    return ReportSource(name=f"source{number}", seen="x")


def content(size: int, fill: int) -> StageContent:
    data = random.Random(fill).randbytes(size)  # incompressible
    return StageContent(blobs=(Blob(digest=blob_digest(data), data=data),))


def entries(manager: LiveManager) -> int:
    """Return the number of log entries, excluding those that open a term."""
    return sum(1 for entry in manager.log.entries if entry.data)


class ForgetfulConsensus(MemoryConsensus):
    """Consensus that stores the proposals numbered in `forget` but reports OutcomeUnknown for them."""

    forget: tuple[int, ...] = ()
    proposals = 0

    async def propose(self, data: bytes, term: int) -> int:
        index = await super().propose(data, term)
        self.proposals += 1
        if self.proposals in self.forget:
            raise OutcomeUnknown("nobody knows")
        return index


class NoRoomForSnapshots(MemoryConsensus):
    """Consensus whose disk accepts entries but has no space for snapshots."""

    async def take_snapshot(self, view: SnapshotView) -> None:
        raise StorageFailed("no space left on device")


def test_writer_batches_commands_that_arrive_during_a_raft_commit() -> None:
    async def story(manager: LiveManager) -> None:
        before = entries(manager)
        async with asyncio.TaskGroup() as group:
            group.create_task(manager.submit(a_source_report(0)))
            await asyncio.sleep(0.05)
            for number in range(1, 50):
                group.create_task(manager.submit(a_source_report(number)))
        assert entries(manager) == before + 2
        assert len(manager.view.source_statuses) == 50

    play(story, LiveManager(delay_seconds=0.1))


def test_replies_to_a_batch_of_commands_are_in_submission_order() -> None:
    async def story(manager: LiveManager) -> None:
        unknown = ReportNode(id=NodeId("nobody"), state=NodeState.DOWN)
        first, second, third = await manager.submit(a_source_report(1), unknown, a_source_report(1))
        assert first == Applied(changed=True)
        assert isinstance(second, Rejected)
        assert third == Applied(changed=False)

    play(story)


def test_command_that_changes_nothing_appends_no_raft_entry() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(a_source_report(1))
        before = manager.log.last_index
        assert await manager.submit(a_source_report(1)) == (Applied(changed=False),)
        assert manager.log.last_index == before

    play(story)


def test_raft_log_without_space_fails_user_commands_and_retries_status_reports_later() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service()))
        manager.log.full = True
        async with asyncio.TaskGroup() as group:
            report = group.create_task(manager.writer.submit(a_source_report(1)))
            await asyncio.sleep(0.1)
            with pytest.raises(StorageFailed):
                await manager.writer.submit(ScaleService(name="shop_web", replicas=3, principal=SYSTEM))
            assert not report.done()
            assert manager.service().settings.replicas == 1
            manager.log.full = False
            assert await report == Applied(changed=True)
        await manager.until(lambda: manager.running_tasks() == 1)

    play(story)


def test_commands_fail_instead_of_queueing_behind_reports_when_the_log_is_full() -> None:
    """The command is too large to share a batch with the reports."""

    async def story(manager: LiveManager) -> None:
        manager.log.full = True
        async with asyncio.TaskGroup() as group:
            report = group.create_task(manager.writer.submit(a_source_report(1)))
            await asyncio.sleep(0.1)
            async with asyncio.timeout(5):
                with pytest.raises(StorageFailed):
                    await manager.writer.submit(content(400_000, 1))
            assert not report.done()
            manager.log.full = False
            assert await report == Applied(changed=True)

    play(story)


def test_writer_processes_a_timer_when_it_is_due() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(restart=RestartCondition.ANY, restart_seconds=40.0)))
        await manager.settle()
        (task,) = manager.tasks()
        failed = TaskStatus(id=task.id, state=TaskState.FAILED, at=manager.view.now, error="it broke")
        await manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        began = manager.view.now
        await manager.until(lambda: manager.running_tasks() == 1)
        assert 40 <= (manager.view.now - began) / SECOND < 42

    play(story)


def test_state_changes_too_large_for_one_raft_entry_continue_in_the_next() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3000)))
        await manager.until(lambda: len(manager.tasks()) == 3000)
        assert max(len(entry.data) for entry in manager.log.entries) < MAX_ENTRY_BYTES

    play(story)


def test_large_concurrent_requests_are_spread_over_several_raft_entries() -> None:
    async def story(manager: LiveManager) -> None:
        before = entries(manager)
        async with asyncio.TaskGroup() as group:
            for fill in range(12):
                group.create_task(manager.submit(content(250 * 1024, fill)))
        assert len(manager.view.blobs) == 12
        assert entries(manager) == before + 12

    play(story)


def test_oversized_command_is_rejected_without_failing_the_rest_of_its_batch() -> None:
    async def story(manager: LiveManager) -> None:
        too_large = content(MAX_ENTRY_BYTES, 1)
        async with asyncio.TaskGroup() as group:
            reports = [group.create_task(manager.writer.submit(a_source_report(number))) for number in range(3)]
            with pytest.raises(StackdError) as refused:
                await manager.submit(a_source_report(9), too_large)
        assert refused.value.code == "raft.entry.too_large"
        assert [report.result() for report in reports] == [Applied(changed=True)] * 3

    play(story, LiveManager(delay_seconds=0.1))


def test_orchestration_exception_fails_only_the_command_that_caused_it() -> None:
    async def story(manager: LiveManager) -> None:
        decide = manager.writer._decide_on

        def failing(view: View, inputs: Sequence[Input], now: Instant, entropy: Entropy) -> Decision:
            if a_source_report(9) in inputs:
                raise RuntimeError("planted")
            return decide(view, inputs, now, entropy)

        manager.writer._decide_on = failing
        async with asyncio.TaskGroup() as group:
            reports = [group.create_task(manager.writer.submit(a_source_report(number))) for number in range(3)]
            with pytest.raises(StackdError) as refused:
                await manager.writer.submit(a_source_report(9))
        assert refused.value.code == "engine.fault"
        assert [report.result() for report in reports] == [Applied(changed=True)] * 3

    play(story, LiveManager(delay_seconds=0.1))


def test_new_leader_starts_by_reconciling_the_whole_state() -> None:
    async def story(manager: LiveManager) -> None:
        assert manager.view.cluster is not None
        await manager.apply(a_stack("shop", a_service(restart_seconds=30.0)))
        await manager.settle()
        (task,) = manager.tasks()
        failed = TaskStatus(id=task.id, state=TaskState.FAILED, at=manager.view.now)
        await manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        manager.consensus.step_down()
        manager.consensus.lead()  # the old term's timers were discarded
        await manager.until(lambda: manager.running_tasks() == 1, seconds=60)

    play(story)


def test_losing_leadership_fails_pending_and_new_submissions() -> None:
    async def story(manager: LiveManager) -> None:
        under_way = asyncio.ensure_future(manager.writer.submit(a_source_report(1)))
        await asyncio.sleep(0.01)
        waiting = asyncio.ensure_future(manager.writer.submit(a_source_report(2)))
        await asyncio.sleep(0.01)
        manager.consensus.step_down()
        results = await asyncio.gather(under_way, waiting, return_exceptions=True)
        assert [type(result) for result in results] == [OutcomeUnknown, NotLeader]
        with pytest.raises(NotLeader):
            await manager.submit(a_source_report(3))
        manager.consensus.lead()
        await manager.writer.wait_ready()
        assert await manager.submit(a_source_report(3)) == (Applied(changed=True),)

    play(story, LiveManager(delay_seconds=0.1))


def test_writer_resolves_a_raft_write_with_unknown_outcome_before_the_next_batch() -> None:
    async def story(manager: LiveManager) -> None:
        consensus = manager.consensus
        assert isinstance(consensus, ForgetfulConsensus)
        consensus.forget = (consensus.proposals + 1, consensus.proposals + 2)  # the barrier entry too
        with pytest.raises(OutcomeUnknown):
            await manager.submit(content(10, 1))
        assert await manager.submit(content(10, 1)) == (Applied(changed=False),)

    manager = LiveManager()
    manager.consensus = ForgetfulConsensus(manager.log)
    play(story, manager)


def test_stopping_the_writer_fails_all_pending_submissions() -> None:
    async def main() -> None:
        manager = LiveManager(delay_seconds=5.0)
        async with manager.running(node=False):
            waiting = [asyncio.ensure_future(manager.writer.submit(a_source_report(number))) for number in range(3)]
            await asyncio.sleep(0.1)
        results = await asyncio.gather(*waiting, return_exceptions=True)
        assert all(isinstance(result, OutcomeUnknown) for result in results)
        with pytest.raises(NotLeader):
            await manager.writer.submit(a_source_report(4))

    run(main())


def test_restarted_writer_recovers_from_its_snapshot_and_log() -> None:
    log = MemoryLog()

    async def before(manager: LiveManager) -> Service:
        await manager.apply(a_stack("shop", a_service(replicas=2)))
        await manager.settle()
        assert manager.log.snapshot is not None
        return manager.service()

    async def after(manager: LiveManager) -> Service:
        return manager.service()

    first = play(before, LiveManager(log, snapshot_entries=5))
    assert log.snapshot_index < log.last_index
    assert play(after, LiveManager(log)) == first


def test_failed_snapshot_keeps_the_log_and_the_writer_running() -> None:
    async def story(manager: LiveManager) -> None:
        for number in range(10):
            assert await manager.submit(a_source_report(number)) == (Applied(changed=True),)
        assert manager.log.snapshot is None
        assert len(manager.view.source_statuses) == 10

    manager = LiveManager()
    manager.consensus = NoRoomForSnapshots(manager.log, snapshot_entries=3)
    play(story, manager)


def test_installed_snapshot_replaces_the_state_and_notifies_listeners() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(a_source_report(1))
        ahead, seen = manager.writer.store.fork(), list[Changes]()
        ahead.apply(ahead.index + 100, b"")
        manager.writer.listen(seen.append)
        manager.consensus.install(ahead.index, b"".join(ahead.freeze().chunks()))
        await manager.until(lambda: manager.view.index == ahead.index)
        assert [changes.index for changes in seen] == [ahead.index]
        assert len(manager.view.source_statuses) == 1

    play(story, LiveManager())


def test_manager_refuses_new_commands_while_its_queue_is_full() -> None:
    async def story(manager: LiveManager) -> None:
        floods = [asyncio.ensure_future(manager.writer.submit(Wake(services=()))) for _ in range(INBOX_LIMIT + 1)]
        results = await asyncio.gather(*floods, return_exceptions=True)
        refused = [result for result in results if isinstance(result, Unavailable)]
        assert [error.code for error in refused] == ["manager.overloaded"]
        assert len(results) - len(refused) == INBOX_LIMIT

    play(story)


def test_batch_of_queued_commands_is_limited_by_count_and_size_but_has_at_least_one() -> None:
    inbox = Inbox()
    large = Submission((content(BATCH_BYTES, 1),))
    for pending in (large, large, *(Submission((a_source_report(1),)) for _ in range(BATCH_LIMIT + 1))):
        inbox.put(pending)
    assert [len(inbox.take_batch()) for _ in range(5)] == [1, 1, BATCH_LIMIT, 1, 0]


def test_requeued_requests_are_processed_first_and_in_order() -> None:
    inbox = Inbox()
    first, second, third = (Submission((a_source_report(number),)) for number in range(3))
    inbox.put(third)
    inbox.put_back([first, second])
    assert [id(one) for one in inbox.take_batch()] == [id(first), id(second), id(third)]


def test_status_reports_are_retryable_after_a_failed_raft_write_and_commands_are_not() -> None:
    report = ReportTasks(node_id=NODE, statuses=())
    assert Submission((report, a_source_report(1))).is_observation
    assert not Submission((report, ScaleService(name="a", replicas=1, principal=SYSTEM))).is_observation


def test_timers_keep_the_earlier_of_two_deadlines_for_a_service() -> None:
    timers = Timers()
    for at, service in ((30, "a"), (10, "a"), (20, "a"), (20, "b")):
        timers.add(Instant(at), ServiceId(service))
    assert timers.next_at() == 10
    assert timers.take_due(Instant(20)) == ("a", "b")
    assert timers.next_at() is None
    timers.add(Instant(30), ServiceId("a"))
    assert timers.next_at() == 30
    timers.clear()
    assert timers.take_due(Instant(99)) == ()
