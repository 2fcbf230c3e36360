"""The Raft member used by the daemon: an asyncio wrapper that drives `node.Node` in a dedicated thread.

The thread blocks in the node's `tick` until a message, a request or a timer arrives. Requests that arrive while the disk is
busy are written as one batch. Results return to the event loop in one call per tick: entries first, then leadership changes,
then responses.

If the node stops (disk failure, removal from the cluster, or a violated invariant), the member announces that it is not the
leader and fails every request with that error. A leader whose thread or event loop hangs steps down (`watchdog`).
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from random import Random

from stackd.base.errors import StackdError, Unavailable
from stackd.base.records import encode
from stackd.raft.backup import Content
from stackd.raft.channel import Broadcast, Channel
from stackd.raft.consensus import InstalledSnapshot, Leadership, Member, NotLeader, SnapshotView
from stackd.raft.disk import Disk
from stackd.raft.entry import Entry, StorageFailed, check_entry_size
from stackd.raft.frame import RaftIdentity
from stackd.raft.membership import Membership
from stackd.raft.node import Node
from stackd.raft.peers import NoPeers, Peers
from stackd.raft.sealing import Keyring
from stackd.raft.settings import DEFAULT_SETTINGS, Settings
from stackd.raft.snapshot import SnapshotJob
from stackd.raft.ticket import NodeOutput, Ticket
from stackd.raft.watchdog import Watchdog

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Request:
    """A request from the asyncio event loop that is queued to `run` in the Raft thread. If the member shuts down first,
    `abandon` is called instead to fail the waiting caller.
    """

    run: Callable[[], None]
    abandon: Callable[[], None]
    size: int = 0


@dataclass(frozen=True, slots=True)
class LogPosition:
    """The current Raft term, the last log index, the commit index and the index of the latest snapshot."""

    term: int
    last: int
    committed: int
    snapshot: int


class ClusterMember:
    """A manager's Raft member: an asyncio interface to a Raft node that runs in its own thread. The caller must hold the file
    lock on the daemon's data directory.
    """

    def __init__(
        self,
        disk: Disk,
        keys: Keyring,
        identity: RaftIdentity,
        *,
        peers: Peers | None = None,
        initial: Membership | None = None,
        settings: Settings = DEFAULT_SETTINGS,
    ) -> None:
        """Initialize the Raft member. Without `peers`, it has no network connections.

        `initial` is the Raft membership to use until the log or a snapshot on `disk` contains one. The default bootstraps a
        single-member cluster.
        """
        self._me = identity.member
        self._peers = peers or NoPeers()
        self._node = Node(
            disk,
            keys,
            identity,
            self._peers,
            initial=initial or Membership.sole(identity.member),
            clock=time.monotonic,
            random=Random(),
            settings=settings,
        )
        self._settings = settings
        self._requests: deque[_Request] = deque()
        self._futures: dict[Ticket, asyncio.Future[int]] = {}
        self._pending_proposals = 0
        self._thread = threading.Thread(target=self._run, name="raft", daemon=True)
        self._snapshot_thread = ThreadPoolExecutor(1, "raft-snapshot")
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_open = False
        self._stopping = False
        self._committed: Channel[Entry | InstalledSnapshot] = Channel()
        self._role = Broadcast(Leadership(0, is_leader=False))
        self._snapshotting = False
        self._failed = asyncio.Event()
        self._watchdog = Watchdog(settings, self._to_loop, self._abandon_term)
        self._abandoned_term = 0

    async def start(self, *, is_paused: bool = False) -> bytes | None:
        """Open the Raft log, start the Raft thread, and return the latest snapshot's bytes, or None if there is none.

        If this member is the only voter, it is the leader on return, unless it cannot write to its disk. Raises StackdError if
        the stored files cannot be loaded. With `is_paused`, a member that has other voters talks to none until `resume`.
        """
        self._loop = asyncio.get_running_loop()
        try:
            content = await asyncio.to_thread(self._open)
        except BaseException:
            await self.close()
            raise
        self._deliver(self._node.take_output(), [])
        self._is_open = True
        if self._node.is_sole_voter or not is_paused:
            self.resume()
        return content

    def resume(self) -> None:
        """Start the Raft thread, unless it is running."""
        if self._thread.ident is None:
            self._thread.start()

    async def propose(self, data: bytes, term: int) -> int:
        """Commit `data` to the Raft log if this member is still the leader of `term`, and return its index once it is durable.

        Raises NotLeader, StorageFailed, OutcomeUnknown, StackdError("raft.entry.too_large"), Unavailable with raft.closed or
        raft.overloaded, or the error that stopped the node, such as LogUnusable or raft.member.removed.
        """
        check_entry_size(data)
        self._check_running()
        if self._pending_proposals >= self._settings.waiting_proposals:
            raise Unavailable("raft.overloaded", "too many proposals are waiting for the Raft log")
        self._pending_proposals += 1
        try:
            return await self._submit(lambda: self._node.propose(data, term), len(data))
        finally:
            self._pending_proposals -= 1

    async def read_barrier(self) -> int:
        """Return the log index that a linearizable read must wait for. Raises NotLeader and the errors of `propose`."""
        self._check_running()
        if self._watchdog.is_thread_hung:
            raise NotLeader
        return await self._submit(self._node.read)

    def leadership(self) -> AsyncIterator[Leadership]:
        return self._role.subscribe()

    def committed(self) -> AsyncIterator[Entry | InstalledSnapshot]:
        return self._committed.items()

    @property
    def storage_error(self) -> StorageFailed | None:
        """Return the error of the last log write, or None if it succeeded."""
        return self._node.storage_error

    def leader(self) -> str:
        return self.known_leader

    def feature_level(self) -> int:
        return self._node.membership.feature_level

    @property
    def log_end(self) -> int:
        return self._node.last.index

    @property
    def known_leader(self) -> str:
        """Return the leader's node ID, or "" if the leader is unknown or disconnected.

        A partitioned member cannot complete an election, so it would otherwise report the old leader forever. So would one
        whose thread hangs.
        """
        if self._watchdog.is_thread_hung:
            return ""
        leader = self._node.leader
        return leader if leader == self._me or leader in self._node.connected else ""

    @property
    def has_live_leader(self) -> bool:
        return bool(self.known_leader) and self._node.has_live_leader

    @property
    def known_addresses(self) -> Mapping[str, str]:
        return self._node.membership.addresses

    @property
    def epoch(self) -> int:
        return self._node.membership.epoch

    @property
    def log_position(self) -> LogPosition:
        """Return the current term and log indexes of this member. Does not block."""
        node = self._node
        return LogPosition(node.term, node.last.index, node.commit_index, node.snapshot_index)

    async def members(self) -> tuple[Member, ...]:
        self._check_running()
        node, membership = self._node, self._node.membership
        return tuple(
            Member(
                node=member,
                address=address,
                is_voter=member in membership.voter_ids,
                is_leader=member == node.leader,
                is_connected=member == self._me or member in node.connected,
                is_up_to_date=node.is_up_to_date(member),
            )
            for member, address in sorted(membership.addresses.items())
        )

    async def add(self, member: str, address: str) -> bytes:
        """Add a Raft learner, or change a member's address. Raises NotLeader, StorageFailed, OutcomeUnknown or
        raft.member.change_pending.
        """
        self._check_running()
        await self._submit(lambda: self._node.add(member, address))
        return await self._call(lambda: encode(self._node.membership))

    async def remove(self, member: str) -> None:
        """Remove a member from the Raft cluster. Raises the errors of `add`, or raft.member.unknown, .leads, .last or
        .quorum.
        """
        self._check_running()
        await self._submit(lambda: self._node.remove(member))

    async def transfer_leadership(self, to: str = "") -> None:
        """Transfer Raft leadership to another voter. Raises NotLeader, raft.transfer.impossible or raft.transfer.failed."""
        self._check_running()
        await self._submit(lambda: self._node.transfer_leadership(to))

    def snapshot_due(self) -> bool:
        return not self._snapshotting and self._node.snapshot_due()

    async def take_snapshot(self, view: SnapshotView) -> None:
        """Write `view`, a point-in-time copy of the state machine, as a Raft snapshot and compact the log. Do nothing if a
        snapshot is already being written or an equally recent one exists.
        """
        self._check_running()
        if self._snapshotting:
            return
        self._snapshotting = True
        try:
            job = await self._call(lambda: self._node.begin_snapshot(view.index))
            if job is not None:
                await self._write_snapshot(job, view)
        except StorageFailed:
            self._node.snapshot_failed()
            raise
        finally:
            self._snapshotting = False

    async def content(self, view: SnapshotView) -> Content:
        """Combine a point-in-time copy of the state machine (`view`) with the Raft term and membership at its log index, for a
        backup. Raises Unavailable("raft.backup.moved") if that log entry has been compacted away.
        """
        self._check_running()
        content = await self._call(lambda: self._node.content(view))
        if content is None:
            raise Unavailable(
                "raft.backup.moved", "the Raft log was compacted while the backup was being prepared", hint="try again"
            )
        return content

    async def wait_failed(self) -> StackdError:
        """Wait until the Raft node fails, and return the error. The node cannot recover without a restart."""
        await self._failed.wait()
        assert self._node.failure is not None
        return self._node.failure

    async def close(self) -> None:
        """Write the accepted proposals, fail those that are not committed, and close all peer connections."""
        self._is_open = False
        self._stopping = True
        self._peers.wake()
        await asyncio.to_thread(self._join)
        while self._requests:
            self._requests.popleft().abandon()
        self._committed.close()
        self._role.close()

    def _check_running(self) -> None:
        if not self._is_open:
            raise _not_running()
        if self._node.failure is not None:
            raise self._node.failure.with_traceback(None)

    # -- Runs in the node's thread

    def _open(self) -> bytes | None:
        """Load the Raft log from disk and return the latest snapshot's bytes, if any. If this member is the only voter, it
        elects itself immediately.
        """
        content = self._node.open()
        if self._node.is_sole_voter:
            self._node.tick()
            if self._node.failure is not None:
                raise self._node.failure
        return content

    def _run(self) -> None:
        while not self._stopping:
            self._node.tick(self._wait_seconds(), self._run_requests)
            self._watchdog.tick(is_sole_voter=self._node.is_sole_voter)
            if self._node.leads and self._watchdog.is_loop_hung:
                self._node.step_down("the leader was not responding")
            self._forward_output()
        self._node.tick(0.0, self._run_requests)
        self._node.close()
        self._forward_output()

    def _wait_seconds(self) -> float | None:
        """Return how long the next iteration of the Raft loop may block waiting for peer messages, or None for no limit.

        An idle leader instead sleeps in this call, and handles all heartbeat responses together when the next heartbeat is due.
        This cuts its wakeups to a third.
        """
        if self._requests:
            return 0.0
        seconds = self._node.due_in()
        return 0.0 if self._node.is_idle_leader and self._peers.idle(seconds) else seconds

    def _run_requests(self) -> None:
        """Pass queued requests to the Raft node, stopping when the proposals fill one WAL write batch."""
        size = 0
        while self._requests and size < self._settings.batch_bytes:
            request = self._requests.popleft()
            request.run()
            size += request.size

    def _forward_output(self) -> None:
        output = self._node.take_output()
        if output.items or output.roles or output.done or self._node.failure is not None:
            completed = [(ticket, future) for ticket in output.done if (future := self._futures.pop(ticket, None))]
            self._to_loop(lambda: self._deliver(output, completed))

    def _to_loop(self, callback: Callable[[], None]) -> None:
        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(callback)
        except RuntimeError:
            pass  # the event loop is closed, so no caller is waiting

    def _join(self) -> None:
        self._snapshot_thread.shutdown()
        if self._thread.ident is None:  # the thread was never started
            self._node.close()
        else:
            self._thread.join()

    # -- Runs in the event loop

    def _abandon_term(self) -> None:
        """Announce the end of this member's leadership for its hung thread, which steps down when it runs again.

        The term is never resumed, because a proposal that its writer no longer waits for could still commit in it.
        """
        role = self._role.current
        if not role.is_leader or not self._is_open:
            return
        reason = "the leader's Raft log was not responding"
        self._abandoned_term = role.term
        self._enqueue(_Request(lambda: self._node.step_down(reason), lambda: None))
        self._role.publish(Leadership(role.term, is_leader=False))
        log.warning("stepping down, because the disk hangs or the daemon was paused: term=%d", role.term)

    def _submit(self, request_ticket: Callable[[], Ticket], size: int = 0) -> asyncio.Future[int]:
        """Queue a request for the Raft node's thread, and return a future that resolves when the request completes."""
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()

        def register() -> None:
            self._futures[request_ticket()] = future

        self._enqueue(_Request(register, lambda: _fail(future, _not_running()), size))
        return future

    def _call[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Run `function` in the node's thread, and return a future for its result."""
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def call() -> None:
            try:
                result = function()
            except StackdError as error:
                self._to_loop(lambda error=error: _fail(future, error))  # type: ignore[misc]
            else:
                self._to_loop(lambda: None if future.done() else future.set_result(result))

        self._enqueue(_Request(call, lambda: _fail(future, _not_running())))
        return future

    def _enqueue(self, request: _Request) -> None:
        self._requests.append(request)
        self._peers.wake()

    async def _write_snapshot(self, job: SnapshotJob, view: SnapshotView) -> None:
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(self._snapshot_thread, lambda: job.write(view.chunks()))
        if self._is_open:
            await self._call(lambda: self._node.finish_snapshot(job))

    def _deliver(self, output: NodeOutput, completed: list[tuple[Ticket, asyncio.Future[int]]]) -> None:
        for item in output.items:
            self._committed.put(item)
        for role in output.roles if not self._stopping else ():  # don't announce the step-down caused by close()
            if role.term > self._abandoned_term:
                self._role.publish(role)
        for ticket, future in completed:
            if ticket.index is None:
                _fail(future, ticket.error or _not_running())
            elif not future.done():  # the caller may have been cancelled
                future.set_result(ticket.index)
        if self._node.failure is not None and self._is_open:
            self._failed.set()


def _not_running() -> Unavailable:
    return Unavailable("raft.closed", "the Raft member is not running")


def _fail[T](future: asyncio.Future[T], error: StackdError) -> None:
    if not future.done():
        future.set_exception(error)
