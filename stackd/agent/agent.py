"""The agent: keeps this node's tasks as the manager last said, and stays in touch with a manager.

Two lives that depend on each other as little as possible. The workers run from the first moment to the last, with or
without a manager: a lost connection touches no task. Sessions come and go: each opens with `Hello`, gets a complete set of
assignments, then increments; when anything is wrong the session ends and the next one starts over.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import assert_never

from stackd import __version__
from stackd.agent.exec import Commands
from stackd.agent.executor.base import Executor
from stackd.agent.ingress import EntryNode
from stackd.agent.logs import LogStreams
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.routing_mesh import PortMesh, report_networks, say_settled
from stackd.agent.swarm_migration import take_step
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.mounted_files import SideFiles
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.status_reporter import Reporter
from stackd.agent.tasks.task_set import OutOfStep, Workforce
from stackd.agent.volumes.backups import VolumeKeeper
from stackd.agent.volumes.paused_tasks import Holding
from stackd.agent.volumes.removal import remove_volumes
from stackd.agent.volumes.requests import VolumeWorks
from stackd.api.agent.messages import (
    Assignments,
    CommandInput,
    CommandRequest,
    FromAgent,
    FromManager,
    Goodbye,
    Heartbeat,
    Hello,
    LogRequest,
    NetworkQuestion,
    RemoveVolumes,
    Renewal,
    Settle,
    Standing,
    SwarmQuestion,
    Welcome,
)
from stackd.api.agent.volumes import VolumeRequest
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import SECOND, Duration, SteadyClock
from stackd.engine.state.values import NodeCertificate
from stackd.ingress.desired_state import NodeEntry
from stackd.net.desired_state import NodeNetworks
from stackd.net.routing_mesh.desired_state import NodeEntrances
from stackd.util.retry import Backoff, wait_event

log = logging.getLogger(__name__)

BACKOFF_FIRST_SECONDS = 0.1
BACKOFF_MAX_SECONDS = 8.0
"""Pauses between attempts to connect double within these bounds (semantics 17); each is shortened at random by up to half,
so that the nodes of a cluster don't come back in step."""

WELCOME_SECONDS = 10.0
"""A manager that doesn't answer a `Hello` within this is taken for gone."""

SILENT_HEARTBEATS = 3
"""A manager that has answered nothing for so many heartbeats has gone, or has forgotten the session while the connection
stands."""

DESCRIBE_SECONDS = 20.0
"""The host is looked at again this often (semantics 17)."""

HEARTBEAT_SPREAD = 0.1
"""Heartbeats come earlier by up to this share of their period, on each node by another (semantics 16): nodes that lost their
leader in the same moment don't stay in step."""

Connect = Callable[[], Awaitable[Stream[FromManager, FromAgent]]]


class Agent:
    """One node's agent. `connect` opens a stream to whichever manager leads and raises StackdError if there is none."""

    def __init__(
        self,
        node_id: NodeId,
        executor: Executor,
        connect: Connect,
        state: TaskStateStore,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        certificate: Callable[[], NodeCertificate | None] = lambda: None,
        heed: Callable[[Standing], None] = lambda _standing: None,
        dismissed: Callable[[Goodbye], None] = lambda _goodbye: None,
        files: SideFiles | None = None,
        mesh: PortMesh | None = None,
        cache: Path | None = None,
    ) -> None:
        """`certificate` says which one the node uses, `heed` is told how the node stands in the cluster, `dismissed` what a
        manager says that serves it no longer; a node that is a cluster of its own has none of them. `files` are those of stacks
        from git. `cache` is a folder for what can be had again; without it the node makes no backups."""
        self._node_id = node_id
        self._executor = executor
        self._connect = connect
        self._state = state
        self._clock = clock
        self._entropy = entropy
        self._certificate = certificate
        self._heed = heed
        self._dismissed = dismissed
        self._files = files
        self._mesh = mesh or PortMesh()
        self._cache = cache
        self._entry = EntryNode(executor.networks)
        self._redirected = False
        self._shown: NodeCertificate | None = None
        self._reporter = Reporter()
        self._describer = NodeDescriber(
            node_id,
            executor,
            state,
            self._mesh,
            self._entry,
            fetches_files=files is not None,
            has_backup_cache=cache is not None,
        )
        self._welcomed = False
        self._workforce: Workforce | None = None
        self._keeper: VolumeKeeper | None = None
        self._news = asyncio.Event()
        self._contact: asyncio.Task[None] | None = None
        self._trouble = "none has been asked yet"
        """Why there is no session; "" in one."""

    @property
    def message(self) -> str:
        """What the node has to do without, in one sentence: the manager, and what tasks need that only managers have (contents
        of secrets are in no file, so a restart has lost them). "" if it lacks nothing."""
        if not self._trouble:
            return ""
        waiting = self._workforce.waiting() if self._workforce is not None else []
        told = f"no manager serves this node: {self._trouble}"
        return f"{told}; tasks that wait: {len(waiting)}, the first for {waiting[0]}" if waiting else told

    @property
    def mended(self) -> int:
        """How often a part of the networks had to be put back on this host, as somebody else had changed it."""
        return self._executor.networks.mended + self._mesh.mended

    def names_seconds(self, share: float) -> float:
        """Within which time this share of the last changes of host names was served here."""
        return self._entry.seconds(share)

    def tell(self) -> None:
        """The node has another certificate: say so at once, not with the next heartbeat."""
        self._news.set()

    async def clear(self) -> None:
        """Talk to no manager any more, and remove every task from this host, as a node does that has left its cluster. Returns
        when nothing is left."""
        if self._contact is not None:
            self._contact.cancel()
            await asyncio.wait([self._contact])
        if self._workforce is not None:
            self._workforce.apply(Assignments(sequence=0, complete=True))
            await self._workforce.wait_idle()
        self._executor.networks.heed(NodeNetworks(generation=0, complete=True, peers=(), guests=()))
        await self._entry.remove()
        await self._mesh.remove()

    async def wait_idle(self) -> None:
        """Returns once no task is left on this host. Records may be gone before the last container is."""
        if self._workforce is not None:
            await self._workforce.wait_idle()

    async def run(self) -> None:
        """Take up what was running, then serve managers until cancelled. The tasks go on without the agent."""
        self._executor.networks.set_status_callback(self._reporter.put)
        await self._executor.start()
        migration = self._executor.migration
        await self._mesh.open(lambda service: migration is not None and migration.is_redirected(service))
        try:
            async with asyncio.TaskGroup() as group:
                workforce = Workforce(
                    self._node_id, self._executor, self._state, self._reporter.put, self._clock, group, files=self._files
                )
                self._workforce = workforce
                lease = LeaseKeeper(self._node_id, self._state, self._clock, workforce)
                group.create_task(lease.run(), name="lease")
                await workforce.restore()
                holding = Holding(self._state, workforce.worker)
                self._keeper = VolumeKeeper(
                    self._executor.volumes, workforce, holding, lambda: self._describer.description.hostname
                )
                group.create_task(holding.run(), name="paused tasks")
                await self._describer.probe_health()
                group.create_task(self._describer.monitor_health(self._news.set), name="health")
                self._contact = group.create_task(self._keep_in_touch(workforce, lease), name="contact")
        finally:
            await self._entry.close()
            await self._mesh.close()
            await self._executor.close()

    async def _keep_in_touch(self, workforce: Workforce, lease: LeaseKeeper) -> None:
        backoff = Backoff(BACKOFF_FIRST_SECONDS, BACKOFF_MAX_SECONDS, lambda: 1 - self._entropy.getrandbits(16) / 2**16)
        while True:
            self._welcomed = self._redirected = False
            why = self._trouble = await self._session(workforce, lease)
            if self._welcomed or self._redirected:
                backoff.reset()
            log.info("no manager: node=%s reason=%s", self._node_id, why)
            await asyncio.sleep(backoff.next_delay())

    async def _session(self, workforce: Workforce, lease: LeaseKeeper) -> str:
        """One session from connecting to its end; returns why it ended. Whatever goes wrong in it, the next one is tried."""
        try:
            return await self._hold(await self._connect(), workforce, lease)
        except StackdError as error:
            return error.message
        except Exception as exc:
            log.exception("session broke: node=%s", self._node_id)
            return f"internal error: {type(exc).__name__}"

    async def _hold(self, stream: Stream[FromManager, FromAgent], workforce: Workforce, lease: LeaseKeeper) -> str:
        try:
            welcome = await self._open(stream, lease)
            self._welcomed = True
            self._trouble = ""
            return await self._serve(stream, welcome, workforce, lease)
        finally:
            await stream.close()

    async def _open(self, stream: Stream[FromManager, FromAgent], lease: LeaseKeeper) -> Welcome:
        await self._describer.refresh()
        number = lease.begin_heartbeat()
        self._shown = self._certificate()
        hello = Hello(
            node_id=self._node_id,
            description=self._describer.description,
            version=__version__,
            certificate=self._shown,
            trouble=self._describer.condition,
            remark=self._describer.warning,
            at=self._clock.now(),
        )
        await stream.send(hello)
        try:
            async with asyncio.timeout(WELCOME_SECONDS):
                answer = await stream.receive()
        except TimeoutError:
            raise Unavailable("agent.manager.silent", "the manager does not answer") from None
        match answer:
            case Welcome():
                lease.renew(number, answer.lease_ns)
                self._heed(answer.standing)
                return answer
            case Goodbye():
                raise self._dismissal(answer)
            case (
                Assignments()
                | LogRequest()
                | Renewal()
                | Standing()
                | RemoveVolumes()
                | NodeNetworks()
                | NodeEntrances()
                | NodeEntry()
                | Settle()
                | NetworkQuestion()
                | CommandRequest()
                | CommandInput()
                | VolumeRequest()
                | SwarmQuestion()
            ):
                raise OutOfStep("the manager's first message was no welcome")
            case unknown:
                assert_never(unknown)

    async def _serve(
        self, stream: Stream[FromManager, FromAgent], welcome: Welcome, workforce: Workforce, lease: LeaseKeeper
    ) -> str:
        """Everything between welcome and end; the first part that fails ends all of them."""
        why = "the session has ended"
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._reporter.run(stream))
                group.create_task(self._beat(stream, lease, welcome.heartbeat_ns))
                silence_seconds = SILENT_HEARTBEATS * welcome.heartbeat_ns / SECOND
                await self._listen(stream, workforce, lease, silence_seconds, group)
        except* StackdError as errors:
            why = _first(errors)
        _pass_on_cancellation()
        return why

    async def _listen(
        self,
        stream: Stream[FromManager, FromAgent],
        workforce: Workforce,
        lease: LeaseKeeper,
        silence_seconds: float,
        group: asyncio.TaskGroup,
    ) -> None:
        logs, commands = LogStreams(workforce.worker, stream, group), Commands(workforce.worker, stream, group)
        volumes = None if self._keeper is None or self._cache is None else VolumeWorks(self._keeper, self._cache, stream, group)
        while True:
            match message := await _next(stream, silence_seconds):
                case Assignments():
                    workforce.apply(message)
                    lease.save()
                    if message.complete:
                        self._reporter.compare((task.status for task in message.tasks), workforce.statuses())
                case LogRequest():
                    logs.handle(message)
                case CommandRequest():
                    commands.begin(message)
                case CommandInput():
                    commands.handle(message)
                case VolumeRequest():
                    if volumes is not None:
                        volumes.handle(message)
                case RemoveVolumes():
                    group.create_task(remove_volumes(self._executor.volumes, message, stream))
                case NodeNetworks(peers=peers):
                    self._executor.networks.heed(message)
                    if peers:
                        group.create_task(self._tell_of_keys())
                case Settle(number=number):
                    group.create_task(say_settled(self._executor.networks, self._mesh, self._entry, number, stream))
                case NetworkQuestion(request=request):
                    group.create_task(report_networks(self._executor.networks, request, stream))
                case SwarmQuestion():
                    group.create_task(take_step(self._executor.migration, self._mesh, message, stream))
                case NodeEntrances():
                    self._mesh.heed(message)
                case NodeEntry():
                    self._entry.heed(message)
                case Renewal(number=number):
                    lease.renew(number)
                case Standing():
                    self._heed(message)
                case Goodbye():
                    raise self._dismissal(message)
                case Welcome():
                    raise OutOfStep("the manager welcomed the agent twice")
                case unknown:
                    assert_never(unknown)

    async def _tell_of_keys(self) -> None:
        """Others wait to hear what the node makes of their keys, and which one is its own now."""
        await self._executor.networks.settle()
        self._describer.is_stale = True
        self._news.set()

    def _dismissal(self, goodbye: Goodbye) -> StreamClosed:
        """The end of a session that the manager has ended. Where the leader is, it is known to lead: no pause is due."""
        self._redirected = bool(goodbye.leader)
        self._dismissed(goodbye)
        return StreamClosed(goodbye.reason)

    async def _beat(self, stream: Stream[FromManager, FromAgent], lease: LeaseKeeper, period: Duration) -> None:
        """Say that the node is alive, and how it has changed."""
        looked_at = _now()
        seconds = period / SECOND * (1 - HEARTBEAT_SPREAD * zlib.crc32(self._node_id.encode()) / 2**32)
        while True:
            await wait_event(self._news, seconds)
            self._news.clear()
            changed = None
            if _now() - looked_at >= DESCRIBE_SECONDS or self._describer.is_stale:
                looked_at = _now()
                changed = await self._describer.refresh()
            number = lease.begin_heartbeat()
            beat = Heartbeat(
                description=changed,
                number=number,
                certificate=self._renewed_certificate(),
                trouble=self._describer.condition,
                remark=self._describer.warning,
                at=self._clock.now(),
            )
            await stream.send(beat)

    def _renewed_certificate(self) -> NodeCertificate | None:
        """The node's certificate if it is another one than the manager was told of."""
        present = self._certificate()
        if present == self._shown:
            return None
        self._shown = present
        return present


async def _next(stream: Stream[FromManager, FromAgent], silence_seconds: float) -> FromManager:
    try:
        async with asyncio.timeout(silence_seconds):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable("agent.manager.silent", "the manager does not answer") from None


def _now() -> float:
    """The loop's own time: seconds that no change of the clock shortens."""
    return asyncio.get_running_loop().time()


def _pass_on_cancellation() -> None:
    """A TaskGroup whose part fails in the moment in which it is cancelled itself reports the failure and forgets the
    cancellation, as happens when the manager says goodbye and the daemon ends."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


def _first(errors: BaseExceptionGroup[StackdError]) -> str:
    first = errors.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first.message
