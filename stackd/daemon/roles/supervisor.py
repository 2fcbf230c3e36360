"""The supervisor, which runs the role that the node's data directory and certificate specify.

The supervisor doesn't choose roles. A command (`local_api/node.py`), a renewed certificate or an ended role changes the data
directory, and the supervisor reads the next role from there, so a restart at any point resumes correctly. The agent runs from
when the node has an identity until it leaves the cluster, and role changes don't affect tasks.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING

import msgspec

from stackd.agent.agent import Agent
from stackd.agent.executor.base import Executor
from stackd.agent.routing_mesh import PortMesh
from stackd.agent.tasks.mounted_files import FetchedFiles
from stackd.agent.tasks.state_store import TaskFiles
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, Standing
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.content.carrier import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.daemon.clock import SystemClock
from stackd.daemon.executors import DOCKER, build_executor, choose_executor, docker_host, import_executor
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.base import ALONE, IDLE, IS_LOCKED, LOCKED, NO_CLUSTER, NOT_A_MANAGER, Role, Waiting
from stackd.daemon.roles.certificate_renewal import Renewal
from stackd.daemon.roles.control_factory import ControlFactory
from stackd.daemon.roles.listen_addresses import Addresses, changed, is_here
from stackd.daemon.roles.manager import ManagerRole, Network, managing
from stackd.daemon.roles.manager_client import Reach
from stackd.daemon.roles.worker import Worker
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import Home, NodeMode
from stackd.daemon.state.identity import Identity, new_identity
from stackd.engine.state.values import NodeCertificate
from stackd.engine.state.values import Role as NodeRole
from stackd.manager.core.watermark import Watermark
from stackd.security.keyring import NodeKeys

if TYPE_CHECKING:
    from stackd.daemon.metrics import Metrics

log = logging.getLogger(__name__)

_LOCKED = ("security.key.locked", "security.key.wrong_unlock_key")


class Membership:
    """The state of a member of a multi-node cluster: its certificate, the certificate's renewer and the manager client."""

    def __init__(self, credentials: Credentials, reach: Reach, renewal: Renewal) -> None:
        self.credentials = credentials
        self.reach = reach
        self.renewal = renewal


class Supervisor:
    """Runs the node's roles in sequence, from `run` until `stop`."""

    def __init__(
        self, options: UpOptions, home: Home, stop: Callable[[], Awaitable[None]], metrics: Metrics | None = None
    ) -> None:
        """Create the supervisor. `stop` is called when a client asks to stop the daemon."""
        self.options = options
        self.home = home
        self.clock = SystemClock()
        self.entropy = random.SystemRandom()
        self.unlock_key = ""
        """The manager's unlock key, if known. It is kept so that role changes don't require entering it again."""
        self.present: Role | None = None
        """The current role, or None during a role change."""
        self.membership: Membership | None = None
        self._controls = ControlFactory(options, self.wait_idle, stop, metrics)
        self._changes = Watermark()
        self._turn = asyncio.Event()
        self._stopping = False
        self._leaving = False
        self._tasks = TaskFiles(home.path / "agent")
        self._agent: Agent | None = None
        self.contents = ContentFetcher(ContentStore(home.contents), self._fetch)
        """Downloads blobs from the managers to this node."""
        self.executor: Executor | None = None
        """The executor of this node's tasks, or None while the node is in no cluster."""
        self._lives: list[asyncio.Task[None]] = []
        """The agent and certificate renewal tasks, which keep running across role changes."""
        self.welcomed = asyncio.Event()
        """Set once a manager has sent this node its configuration."""
        self._failure: StackdError | None = None
        """The reason why the supervisor stopped."""

    # Interface for commands and the local API

    @property
    def role(self) -> Role:
        """Return the current role. Raises Unavailable during a role change."""
        if self.present is None:
            raise Unavailable("daemon.changing", "this node is changing its role", hint="try again in a moment")
        return self.present

    @property
    def changes(self) -> int:
        """Return the number of role changes so far."""
        return self._changes.index

    async def wait_past(self, changes: int) -> None:
        """Wait until the number of role changes exceeds `changes`. Raises StackdError if the supervisor stops first."""
        await self._changes.wait_past(changes)
        self.check()

    def check(self) -> None:
        """Raise the reason as a StackdError if the supervisor has stopped, so that waiting callers fail."""
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    def turn(self) -> None:
        """Switch to the role that the changed data directory now specifies."""
        self._turn.set()

    def vacate(self) -> None:
        """Leave the cluster, removing all tasks and cluster data from this host."""
        self._leaving = True
        self._turn.set()

    def stop(self) -> None:
        """Stop the node, leaving its tasks running."""
        self._stopping = True
        self._turn.set()

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host."""
        if self._agent is not None:
            await self._agent.wait_idle()

    @property
    def trouble(self) -> str:
        """Return a description of what the node's agent is waiting for, or ""."""
        return self._agent.message if self._agent is not None else ""

    def named(self, identity: Identity) -> Identity:
        """Return `identity` with this node's executor filled in. Raises Refused("daemon.executor.changed")."""
        known = self.home.known
        executor = choose_executor(self.options, known, tasks_known=bool(self._tasks.load()))
        host = docker_host(self.options, known) if executor == DOCKER else ""
        return msgspec.structs.replace(identity, executor=executor, docker_host=host)

    def found(self) -> None:
        """Initialize the data directory as a single-node cluster. Propagates errors from creating the keys and the log."""
        self.home.remember(self.named(self.home.known or new_identity(self.entropy, "")))
        self.home.open_log(self.home.open_keys())

    @property
    def mended(self) -> int:
        """Return the number of repairs to this node's network configuration."""
        return self._agent.mended if self._agent is not None else 0

    def names_seconds(self, share: float) -> float:
        """Return the given quantile of the time taken to apply recent ingress route changes, in seconds."""
        return self._agent.names_seconds(share) if self._agent is not None else 0.0

    # The role loop

    async def run(self) -> None:
        """Run the node until it is stopped. Raises an ExceptionGroup if a role fails to start or continue, or an error from
        `_apply_address_options` before that.
        """
        self._take_addresses()
        try:
            await self._be_what_it_is()
        except ExceptionGroup as errors:
            self._end(
                reason_of(errors)
                or Unavailable("daemon.broken", "the daemon stopped because of an internal error", hint="see the daemon's log")
            )
            raise
        self._end(_stopping())

    def _end(self, why: StackdError) -> None:
        """Record why the supervisor stopped, and wake all waiters."""
        self._failure = why
        self.present = None
        self._changes.advance(self._changes.index + 1)

    async def _be_what_it_is(self) -> None:
        """Run one role after another until stopped."""
        async with asyncio.TaskGroup() as group:
            while not self._stopping:
                self._turn.clear()
                if self._leaving:
                    await self._clear_out()
                async with self._next_role() as role:
                    self._employ(group)
                    self.present = role
                    await self._until_taken_up(role)
                    self._changes.advance(self._changes.index + 1)
                    if role.state == IDLE:
                        group.create_task(asyncio.to_thread(import_executor, self.options, self.home.known), name="import")
                    over = await self._until_over(role)
                    self.present = None
                if isinstance(role, Worker | ManagerRole):
                    self.unlock_key = role.unlock_key
                if over and isinstance(role, ManagerRole):
                    self.home.end_as_manager()
            for life in self._lives:
                life.cancel()
            await self.contents.close()

    def _take_addresses(self) -> None:
        """Save the addresses from the command line if the node is in a cluster. A manager then publishes its own
        (`advertise.py`).

        Raises Refused("daemon.address.gone") if a manager's listen address is no longer on this host, or errors from resolving
        the addresses.
        """
        identity = self.home.known
        if identity is None or not identity.advertise:
            return
        former = Addresses(ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise))
        now = changed(former, self.options.listen, self.options.advertise)
        managers = tuple(dict.fromkeys((*self._told(), *identity.managers)))
        self.home.remember(
            msgspec.structs.replace(identity, listen=str(now.listen), advertise=str(now.advertise), managers=managers)
        )
        if self.home.mode is not NodeMode.MANAGER:
            return
        if not is_here(now.listen.host):
            hint = (
                "if the address has changed, run `stackd daemon --advertise-addr ADDRESS`, and add --manager-addr "
                "ADDRESS for each other manager that has also moved"
            )
            raise Refused("daemon.address.gone", f"this host no longer has the address {now.listen.host}", hint=hint)
        if not is_here(now.advertise.host):
            log.warning(
                "the advertise address is not on this host: advertised=%s; change it with --advertise-addr", now.advertise
            )

    @asynccontextmanager
    async def _next_role(self) -> AsyncIterator[Role]:
        """Run the role that the data directory specifies, for the duration of the block."""
        home = self.home
        if home.mode is NodeMode.MANAGER and self._is_demoted():
            home.end_as_manager()
        match home.mode:
            case NodeMode.IDLE:
                yield Waiting(IDLE, NO_CLUSTER, self._controls.bystander(NO_CLUSTER))
            case NodeMode.WORKER:
                home.remember(self.named(home.identity))
                calls = self._controls.bystander(NOT_A_MANAGER, home.identity.node_id)
                yield Worker(home, self._belong().reach, calls)
            case NodeMode.ALONE | NodeMode.MANAGER:
                home.remember(self.named(home.identity))
                if (keys := self._keys()) is None:
                    calls = self._controls.bystander(IS_LOCKED, home.identity.node_id)
                    yield Waiting(LOCKED, IS_LOCKED, calls, self._belong().reach if home.credentials else None)
                    return
                async with managing(home, keys, self._network(), self.clock, self._controls, self.contents) as role:
                    yield role

    def _is_demoted(self) -> bool:
        credentials = self.home.credentials
        return credentials is not None and credentials.presented.node.role is NodeRole.WORKER

    def _keys(self) -> NodeKeys | None:
        """Open the manager's keys, or return None if the unlock key is missing or wrong. Propagates other errors."""
        try:
            return self.home.open_keys(self.unlock_key)
        except StackdError as error:
            if error.code not in _LOCKED:
                raise
            return None

    def _network(self) -> Network | None:
        if self.home.credentials is None:
            return None
        identity, belonging = self.home.identity, self._belong()
        place, advertised = ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise)
        return Network(belonging.credentials, belonging.reach, place, advertised)

    def _told(self) -> tuple[str, ...]:
        """Return the manager addresses given on the command line."""
        return tuple(str(ManagerAddress.parse(place)) for place in self.options.managers)

    def _belong(self) -> Membership:
        """Return the node's membership, creating it if necessary. The node must have a certificate."""
        credentials = self.home.credentials
        assert credentials is not None
        if self.membership is None or self.membership.credentials is not credentials:
            reach = Reach(self.home, credentials, self._told())
            renewed, alone = self._certificate_renewed, self._renew_alone
            renewal = Renewal(self.home, credentials, reach, self.clock, self.entropy, renewed, alone)
            self.membership = Membership(credentials, reach, renewal)
        return self.membership

    async def _until_taken_up(self, role: Role) -> None:
        """Wait until a single-node cluster has registered its own node, because no task can be scheduled before that."""
        if role.state == ALONE and isinstance(role, ManagerRole):
            await role.wait_registered()

    async def _until_over(self, role: Role) -> bool:
        """Wait until the role should change. Return True if the current role ended by itself."""
        turned, over = asyncio.ensure_future(self._turn.wait()), asyncio.ensure_future(role.over())
        try:
            await asyncio.wait((turned, over), return_when=asyncio.FIRST_COMPLETED)
            if not over.done():
                return False
            over.result()
            return True
        finally:
            turned.cancel()
            over.cancel()

    # The agent and the certificate

    def _employ(self, group: asyncio.TaskGroup) -> None:
        """Start the agent and certificate renewal once they are needed. They keep running across role changes."""
        names = {life.get_name() for life in self._lives}
        if self.membership is not None and "renewal" not in names:
            self._lives.append(group.create_task(self.membership.renewal.run(), name="renewal"))
        if self.home.mode is not NodeMode.IDLE and "agent" not in names:
            identity = self.home.identity
            self.executor = build_executor(identity, self.home.path)
            self.executor.images.pushed.connect(self.contents, self._is_manager)
            self._agent = Agent(
                identity.node_id,
                self.executor,
                self._connect,
                self._tasks,
                self.clock,
                self.entropy,
                certificate=self._certificate,
                heed=self._heed,
                dismissed=self._dismissed,
                files=FetchedFiles(self.home.files, self.contents, self._is_manager),
                mesh=PortMesh(self.home.path),
                cache=self.home.cache,
            )
            self._lives.append(group.create_task(self._agent.run(), name="agent"))

    def _is_manager(self) -> bool:
        """Return True if the node is a manager, even during a role change, so that blobs kept for other nodes aren't deleted as
        unused.
        """
        return self.home.mode in (NodeMode.ALONE, NodeMode.MANAGER)

    async def _clear_out(self) -> None:
        """Remove this node's tasks, and then all its cluster data."""
        if self._agent is not None:
            await self._agent.clear()
        for life in self._lives:
            life.cancel()
        if self._lives:
            await asyncio.wait(self._lives)
        self._lives.clear()
        self._agent = self.membership = self.executor = None
        self.welcomed.clear()
        self.home.forget()
        self._leaving = False

    async def _connect(self) -> Stream[FromManager, FromAgent]:
        if self._stopping or self._leaving:
            raise _stopping()
        return await self.role.connect()

    async def _fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        """Fetch a blob from other managers. A single-node cluster has nowhere to fetch from."""
        if self.membership is None:
            raise NotFound("content.missing", f"content {digest[:12]} is no longer available on any node")
        own = self.home.identity.advertise if self.home.mode is NodeMode.MANAGER else ""
        async with aclosing(self.membership.reach.fetch(digest, offset, but=own)) as pieces:
            async for piece in pieces:
                yield piece

    def _certificate(self) -> NodeCertificate | None:
        return self.membership.renewal.certificate() if self.membership is not None else None

    def _heed(self, standing: Standing) -> None:
        if self.membership is not None:
            self.membership.renewal.heed(standing)
            self.membership.reach.welcomed()
        self.welcomed.set()

    def _dismissed(self, goodbye: Goodbye) -> None:
        if self.membership is not None:
            self.membership.reach.dismissed(goodbye)

    def _renew_alone(self) -> None:
        """Self-sign a replacement for an expired certificate if this node is a manager, which has the CA key."""
        if isinstance(self.present, ManagerRole):
            self.present.renew_expired()

    def _certificate_renewed(self) -> None:
        """Report a renewed certificate to the managers, and change role if it promotes or demotes the node."""
        if self._agent is not None:
            self._agent.tell()
        if isinstance(self.present, Worker):
            self.present.certificate_renewed()
        if isinstance(self.present, ManagerRole) and self._is_demoted():
            self._turn.set()


def reason_of(errors: ExceptionGroup[Exception]) -> StackdError | None:
    """Return the first StackdError in the group, or None if the group contains an unexpected exception, whose traceback must be
    kept.
    """
    ours, bugs = errors.split(StackdError)
    if ours is None or bugs is not None:
        return None
    first: Exception = ours
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    return first if isinstance(first, StackdError) else None


def _stopping() -> Unavailable:
    return Unavailable("daemon.stopping", "the daemon is stopping")
