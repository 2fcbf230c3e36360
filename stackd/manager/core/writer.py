"""The writer loop, which is the only code that changes the replicated state.

The loop takes the queued client commands, agent reports and due timers, computes the resulting state changes with
`engine.step`, proposes them as one Raft log entry, waits until the entry is durable and applied, and replies. The state cannot
change during that computation, so there are no version conflicts to retry. The next batch accumulates while an entry is being
written, so batch size adapts to disk latency without a timer.

A command that cannot be stored fails with the storage error. Reports and timers are kept and processed again once the log is
writable.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import Protocol

from stackd.base.errors import Retry, StackdError, Unavailable
from stackd.base.ids import Entropy
from stackd.base.time import Instant, SteadyClock
from stackd.engine.admit.inputs import FullPass, Input, Rejected, Reply, ReportClock, Wake
from stackd.engine.admit.precondition import Precondition, StalePlan
from stackd.engine.state.faults import FAULT
from stackd.engine.state.model import Service
from stackd.engine.state.status import NetworkStatus
from stackd.engine.state.store import Changes, Store, Tables, View, encode_transaction
from stackd.engine.state.values.time_jumps import TimeJump
from stackd.engine.step import Decision, step
from stackd.engine.upgrade.slices import conversion_slices
from stackd.manager.core.cluster_time import ClusterTime, is_fencing
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.core.inbox import Inbox, Submission, fail
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.reply import accepted
from stackd.manager.core.timers import Timers
from stackd.manager.core.watermark import Watermark
from stackd.raft.consensus import Consensus, InstalledSnapshot, NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.entry import StorageFailed

log = logging.getLogger(__name__)

STORAGE_RETRY_SECONDS = 1.0
"""Delay before status reports and timers are processed again after a failed Raft log write, for example on a full disk."""

Listener = Callable[[Changes], None]

Decide = Callable[[Tables, Sequence[Input], Instant, Entropy], Decision]

_REQUEST = Work("request", "process a request", "cluster")


class Meter(Protocol):
    """Receiver of the manager's metrics. Methods must be fast and must not raise. Times are in seconds."""

    def stepped(self, seconds: float, inputs: int) -> None:
        """Record how long the orchestration engine took to process one batch of commands and reports, and how many the batch
        had.
        """
        ...

    def committed(self, seconds: float) -> None:
        """Record the time taken to store and apply a Raft log entry."""
        ...

    def not_stored(self, code: str) -> None:
        """Count a state change that could not be written to the Raft log."""
        ...

    def controller_failed(self, controller: str) -> None:
        """Count a failure in one of the leader's background control loops."""
        ...

    def fault_contained(self, area: str) -> None:
        """Count an unexpected exception that the manager caught and survived, labelled with the affected subsystem."""
        ...


class Writer:
    """The only writer of the replicated state. `run` applies committed Raft log entries and, on the leader, turns client
    commands and agent reports into new ones.

    `decide` computes the state changes for a batch of those. It is `engine.step`, or an instrumented wrapper of it.
    """

    def __init__(
        self,
        store: Store,
        consensus: Consensus,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        decide: Decide = step,
        meter: Meter | None = None,
        cluster_id: str = "",
        recoveries: Callable[[], int] = lambda: 0,
        follows: Callable[[], bool] = lambda: False,
        strict: bool = False,
    ) -> None:
        """Create the loop that changes the cluster state. `cluster_id` is the ID for a new cluster ("" generates one).
        `recoveries` returns how often the quorum was recovered by force.
        `follows` returns True while this manager is in contact with another manager that is the Raft leader. With `strict`,
        unexpected exceptions propagate instead of being recorded.
        """
        self.faults = FaultLog(clock.now, meter.fault_contained if meter is not None else lambda _area: None, strict=strict)
        self.ingress_activity = IngressActivity(clock.now, self.deadline_time)
        self.store = store
        self._cluster_id = cluster_id
        self._recoveries = recoveries
        self.applied = Watermark(store.index)
        self._consensus = consensus
        self._clock = clock
        self._time = ClusterTime(clock)
        self._reported_jump: TimeJump | None = None
        self._entropy = entropy
        self._follows = follows
        self._decide_on = decide
        self._meter = meter
        self._inbox = Inbox()
        self._timers = Timers()
        self._listeners: list[Listener] = []
        self._leading = False
        self._ready = asyncio.Event()
        self._snapshotting = False

    @property
    def view(self) -> View:
        return self.store.view

    @property
    def now(self) -> Instant:
        """Return the current time for reports. Unlike `view.now`, it advances while the cluster is idle.

        It follows jumps of the wall clock, so use `deadline_time` to decide that a period has ended.
        """
        return max(self.view.now, self._clock.now())

    def deadline_time(self) -> Instant:
        """Return the time to compare stored deadlines with: the cluster time on the leader, and that of the last log entry on
        other managers.
        """
        return self.cluster_time() if self._leading else self.view.now

    @property
    def waiting(self) -> int:
        """Return the number of requests to change the cluster state that are queued for processing."""
        return len(self._inbox)

    def listen(self, listener: Listener) -> None:
        """Call `listener` with the changes of each applied Raft log entry, in order, on the event loop.

        A listener must be fast. If it raises, the exception is recorded as an internal error, and the listener is called again
        with the next entry. One that cannot afford to miss an entry must catch the exception and rebuild its data from the
        current cluster state.
        """
        self._listeners.append(listener)

    async def wait_ready(self) -> None:
        """Wait until this manager is the leader and has reconciled the whole cluster state once."""
        await self._ready.wait()

    @property
    def is_leader(self) -> bool:
        """Return True if this member is the leader and has applied all entries acknowledged before its election."""
        return self._leading

    async def submit(self, command: Input) -> Reply:
        """Submit one command or report and return its reply once the result is durable and applied.

        Raises Unavailable, NotLeader or StorageFailed if nothing changed, or OutcomeUnknown if the state may have changed.
        """
        (reply,) = await self.submit_all((command,))
        return reply

    async def execute(self, *inputs: Input) -> None:
        """Submit commands that change the cluster state as one ordered batch, and wait until they are applied. Raises NotFound
        or Refused if one of them is rejected.
        """
        for reply in await self.submit_all(inputs):
            accepted(reply)

    async def submit_all(self, inputs: Sequence[Input], precondition: Precondition | None = None) -> tuple[Reply, ...]:
        """Submit several commands or status reports as one ordered batch, and return their replies once the resulting state
        changes are durable and applied. Raises StalePlan if `precondition` doesn't hold when their turn comes.
        """
        if not self._leading:
            await self._consensus.read_barrier()  # may raise a more specific storage error
            raise NotLeader
        if self._inbox.is_full:
            raise Unavailable("manager.overloaded", "the manager is overloaded", hint="try again in a moment")
        future: asyncio.Future[tuple[Reply, ...]] = asyncio.get_running_loop().create_future()
        try:
            submission = Submission(tuple(inputs), future, precondition)
        except Exception as error:  # an input that cannot be encoded
            raise self._request_fault(error) from error
        self._inbox.put(submission)
        return await future

    async def run(self) -> None:
        """Apply Raft log entries and process commands and reports until cancelled. A log error propagates, because the daemon
        cannot continue.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._apply_committed(group), name="apply")
            group.create_task(self._follow_leadership(group), name="follow leadership")

    # Applying committed entries.

    async def _apply_committed(self, group: asyncio.TaskGroup) -> None:
        async for entry in self._consensus.committed():
            before = self.view.now
            if isinstance(entry, InstalledSnapshot):
                changes = self.store.install(entry.content)
            else:
                changes = self.store.apply(entry.index, entry.data)
            if self.view.now > before and self._follows():
                self._time.observe(self.view.now)
            elif self.view.now < before:
                self._time.rewind(self.view.now)
                if self._leading:
                    self._start_over()
            for listener in self._listeners:
                self._notify(listener, changes)
            self.applied.advance(entry.index)
            if self._consensus.snapshot_due() and not self._snapshotting:
                self._snapshotting = True
                group.create_task(self._snapshot(), name="snapshot")

    def _notify(self, listener: Listener, changes: Changes) -> None:
        try:
            listener(changes)
        except Exception as error:  # the entry is committed, so stopping would only repeat the error at each start
            name = getattr(listener, "__qualname__", type(listener).__name__)
            self.faults.record(Work("listener", f"pass a change to {name}", "cluster"), error)

    async def _snapshot(self) -> None:
        work = Work("snapshot", "take a snapshot of the state", "cluster")
        try:
            frozen = self.store.freeze()
            await self._consensus.take_snapshot(SnapshotView(index=frozen.index, chunks=frozen.chunks))
            self.faults.clear(work)
        except StackdError as error:
            log.warning("failed to take a snapshot, keeping the log: index=%d error=%s", self.store.index, error)
        except Exception as error:
            self.faults.record(work, error)
        finally:
            self._snapshotting = False

    # Deciding as the leader.

    async def _follow_leadership(self, group: asyncio.TaskGroup) -> None:
        """Process commands and reports while this manager is the leader, and stop as soon as leadership ends."""
        current: asyncio.Task[None] | None = None
        async for change in self._consensus.leadership():
            if current is not None:
                current.cancel()
                await asyncio.wait([current])
            current = group.create_task(self._lead(change.term), name="lead") if change.is_leader else None

    async def _lead(self, term: int) -> None:
        """Process batches of commands and reports as the leader of `term`. Once all earlier log entries are applied, start by
        converting old records and reconciling the whole state.
        """
        try:
            await self.applied.wait_for(await self._consensus.read_barrier())
            await self._convert_records(term)
            self._start_over()
            self._leading = True
            while True:
                batch, now = await self._next_batch()
                level = self.view.feature_level
                await self._decide(batch, now, term)
                self._ready.set()
                if self.view.feature_level > level:
                    await self._convert_records(term)
        except StackdError as error:  # also a storage failure or shutdown, which the member's owner reports
            log.info("leadership lost: term=%d reason=%s", term, error.message)
        finally:
            self._leading = False
            self._ready.clear()
            self._inbox.fail_all(NotLeader())

    async def _convert_records(self, term: int) -> None:
        """Commit the conversion of the records of earlier releases, and keep trying while the log can't be written.

        Raises NotLeader.
        """
        while True:
            try:
                for decision in conversion_slices(self.store.view, self.cluster_time(), self._entropy):
                    await self._commit(decision, term)
                    self._record_faults(decision)
                return
            except NotLeader:
                raise
            except StackdError as error:
                log.error("failed to store converted records: error=%s", error)
                if self._meter is not None:
                    self._meter.not_stored(error.code)
                await asyncio.sleep(STORAGE_RETRY_SECONDS)
                if isinstance(error, OutcomeUnknown):
                    await self._commit_barrier(term)

    def _start_over(self) -> None:
        """Have the whole state reconciled, which sets all timers again."""
        self._timers.clear()
        self._reported_jump = None
        self._inbox.put(Submission((FullPass(cluster_id=self._cluster_id, recoveries=self._recoveries()),)))

    async def _next_batch(self) -> tuple[list[Submission], Instant]:
        """Wait for a client command, an agent's report or a due timer. Return the batch of them to process next, and the
        timestamp for the resulting Raft log entry.
        """
        while True:
            now = self.cluster_time()
            if (jump := self._time.jump) is not None and jump != self._reported_jump:
                self._reported_jump = jump
                self._inbox.put(Submission((ReportClock(wall_time=now, jump=jump),)))
            if due := self._timers.take_due(now):
                self._inbox.put(Submission((Wake(services=due, whole=False),)))
            if batch := self._inbox.take_batch():
                return batch, now
            next_at = self._timers.next_at()
            await self._inbox.wait(None if next_at is None else self._time.seconds_until(next_at))

    def cluster_time(self) -> Instant:
        """Return the time that the next log entry would have. Call this only on the leader."""
        return self._time.now(self.view.now, lambda now: is_fencing(self.view, now))

    async def _decide(self, batch: list[Submission], now: Instant, term: int) -> None:
        """Compute the state changes for a batch of commands and reports, commit them to the Raft log and reply to the
        submitters. No submitter is left waiting, whatever the outcome.
        """
        inputs = [one for pending in batch for one in pending.inputs]
        try:
            if not self._holds(batch[0].precondition, inputs):
                fail(batch, StalePlan())
                return
            decision = self._decision_on(inputs, now)
            await self._commit(decision, term)
        except StackdError as error:
            await self._handle_failed_commit(batch, now, term, error)
            return
        except BaseException:
            fail(batch, OutcomeUnknown("the manager lost leadership while processing the request"))
            raise
        self._record_faults(decision)
        for at, service in decision.wakeups:
            self._timers.add(at, service)
        if decision.rest is not None:
            self._inbox.put(Submission((decision.rest,)))
        _send_replies(batch, decision.replies)

    def _holds(self, precondition: Precondition | None, inputs: Sequence[Input]) -> bool:
        try:
            return precondition is None or precondition.holds(self.view, inputs)
        except Exception as exc:
            raise self._request_fault(exc) from exc

    def _decision_on(self, inputs: Sequence[Input], now: Instant) -> Decision:
        """Compute the state changes and replies for a batch of commands and reports. An unexpected exception is converted to a
        StackdError, so that it fails the offending request but does not stop the manager.
        """
        began = _loop_time()
        try:
            return self._decide_on(self.store.view, inputs, now, self._entropy)
        except Exception as exc:
            raise self._request_fault(exc) from exc
        finally:
            if self._meter is not None:
                self._meter.stepped(_loop_time() - began, len(inputs))

    def _request_fault(self, error: Exception | str) -> StackdError:
        """Record an internal error that fails a request, and return the error for its submitter."""
        return StackdError(FAULT, f"internal error while processing the request: {self.faults.record(_REQUEST, error)}")

    def _record_faults(self, decision: Decision) -> None:
        """Record the unexpected exceptions that the orchestration engine caught and isolated."""
        for stage, error in decision.faults:
            self.faults.record(Work("engine", f'run the engine stage "{stage}"', "cluster"), error)
        for reply in decision.replies:
            if isinstance(reply, Rejected) and reply.code == FAULT:
                self.faults.record(_REQUEST, reply.fault or reply.message)
        for row in decision.transaction.puts if decision.transaction is not None else ():
            if isinstance(row, Service) and row.frozen:
                work = Work("engine", f"reconcile service {row.name}", row.name)
                self.faults.record(work, row.frozen)
                self.faults.clear(work)  # a frozen service has its own problem, which is stored
            elif isinstance(row, NetworkStatus):
                work = Work("engine", f"allocate network {row.name}", row.name, (NetworkStatus, row.id))
                if row.reason == FAULT:
                    self.faults.record(work, row.error)
                else:
                    self.faults.clear(work)

    async def _commit(self, decision: Decision, term: int) -> None:
        if decision.transaction is None:
            return
        began = _loop_time()
        try:
            data = encode_transaction(decision.transaction)
        except Exception as error:
            raise self._request_fault(error) from error
        skipped = self.store.undecodable
        await self._append(data, term)
        if self.store.undecodable > skipped:
            raise self._request_fault("the log entry could not be decoded, and was skipped")
        if self._meter is not None:
            self._meter.committed(_loop_time() - began)

    async def _append(self, data: bytes, term: int) -> None:
        """Propose a Raft log entry and wait until it is durable and applied."""
        await self.applied.wait_for(await self._consensus.propose(data, term))

    async def _handle_failed_commit(self, batch: list[Submission], now: Instant, term: int, error: StackdError) -> None:
        """Handle a batch of requests whose Raft log entry was not committed. After a permanent error, retry each request alone
        to find the one at fault. Otherwise fail the client commands, and retry the status reports and timers after a delay.
        """
        log.error("failed to write state changes to the Raft log: inputs=%d error=%s", len(batch), error)
        if self._meter is not None:
            self._meter.not_stored(error.code)
        if error.retry is Retry.NEVER:
            await self._decide_separately(batch, now, term, error)
            return
        fail([pending for pending in batch if not pending.is_observation], error)
        self._inbox.put_back([pending for pending in batch if pending.is_observation])
        if isinstance(error, NotLeader):
            raise error
        if isinstance(error, StorageFailed):
            self._inbox.fail_commands(error)  # they would queue behind observations that wait for disk space
        await asyncio.sleep(STORAGE_RETRY_SECONDS)
        if isinstance(error, OutcomeUnknown):
            await self._commit_barrier(term)

    async def _decide_separately(self, batch: list[Submission], now: Instant, term: int, error: StackdError) -> None:
        """Retry each request of a failed batch in its own Raft log entry, so that a bad one (such as an oversized one) does not
        fail the others.
        """
        if len(batch) == 1:
            fail(batch, error)
            return
        for at, pending in enumerate(batch):
            try:
                await self._decide([pending], min(now, self.cluster_time()), term)  # the time may have been rewound
            except BaseException:
                self._inbox.put_back(batch[at + 1 :])
                raise

    async def _commit_barrier(self, term: int) -> None:
        """Commit an empty Raft log entry after a proposal whose outcome is unknown. Once it is applied, that proposal can no
        longer change the state while the next batch of requests is being computed.

        Raises NotLeader.
        """
        while True:
            try:
                await self._append(b"", term)
                return
            except NotLeader:
                raise
            except StackdError as error:
                log.error("failed to confirm the outcome of a log write: error=%s", error)
            await asyncio.sleep(STORAGE_RETRY_SECONDS)


def _loop_time() -> float:
    return asyncio.get_running_loop().time()


def _send_replies(batch: list[Submission], replies: Sequence[Reply]) -> None:
    start = 0
    for pending in batch:
        end = start + len(pending.inputs)
        pending.reply(replies[start:end])
        start = end
