"""An in-process cluster of managers with real Raft members, in-memory logs and a network that tests can partition.

The helpers do the daemon's part: starting members, renewing certificates and registering nodes.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from stackd import __version__
from stackd.api.cluster import BecomeManagerRequest, RenewRequest
from stackd.api.rpc.method import Caller
from stackd.api.transport.join_protocol import JoinRequest, JoinResponse
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import Duration, Instant, after
from stackd.daemon.clock import SystemClock
from stackd.engine.admit.inputs import Applied, CreateAuthority, RegisterNode
from stackd.engine.state.model import Node
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM, NodeCertificate, NodeDescription, Principal, PrincipalKind, Role
from stackd.manager.auth.issuer import new_authority
from stackd.manager.manager import Manager, ManagerDeps
from stackd.raft.frame import RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.settings import Settings
from stackd.raft.wal import WriteAheadLog
from stackd.security.identity import NodeKey, read_certificate
from stackd.security.keys import Purpose, RootKey
from tests.support.builders.raft import SEALER
from tests.support.raft.memory_disk import MemoryDisk
from tests.support.raft.streams import Network

CLUSTER = "cluster1"
ANN = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="ann"))
WAIT_SECONDS = 30.0


class HostClock(SystemClock):
    """System clock whose wall time is offset by `off`."""

    def __init__(self) -> None:
        super().__init__()
        self.off = Duration(0)

    def now(self) -> Instant:
        return after(super().now(), self.off)


class MemoryKeyFile:
    """Fake of a manager's encryption key file, which records only the unlock key that protects it."""

    def __init__(self) -> None:
        self.unlock_key = ""

    def set_unlock_key(self, unlock_key: str) -> bool:
        changed, self.unlock_key = unlock_key != self.unlock_key, unlock_key
        return changed

    def copy(self) -> bytes:
        return b"a key file"


def as_node(node_id: NodeId) -> Caller:
    return Caller(principal=Principal(kind=PrincipalKind.NODE, name=node_id))


class Host:
    """One node with its key and certificate, and its manager if it has that role."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.key = NodeKey.create()
        self.node_id = NodeId("")
        self.certificate = b""
        self.key_file = MemoryKeyFile()
        self.clock = HostClock()
        self.member: ClusterMember | None = None
        self.manager: Manager
        self._life: asyncio.Task[None] | None = None

    @property
    def address(self) -> str:
        return f"10.0.0.{self.number}:2377"

    @property
    def role(self) -> Role:
        """Return the role in the node's certificate."""
        return read_certificate(self.certificate).node.role

    def registration(self) -> RegisterNode:
        shown = read_certificate(self.certificate)
        return RegisterNode(
            id=self.node_id,
            description=NodeDescription(hostname=f"host{self.number}"),
            address=self.address,
            version=__version__,
            certificate=NodeCertificate(role=shown.node.role, issuer=shown.issuer_key, until=shown.not_after),
        )

    async def start(self, cluster: ManagerCluster, initial: Membership) -> None:
        disk, identity = MemoryDisk(), RaftIdentity(CLUSTER, self.node_id)
        WriteAheadLog.create(disk, SEALER, identity)
        settings = Settings()
        peers = cluster.network.join(self.node_id, feature_level=settings.feature_level)
        self.member = ClusterMember(disk, SEALER, identity, peers=peers, initial=initial, settings=settings)
        await self.member.start()
        deps = ManagerDeps(
            node_id=self.node_id,
            cluster_id=CLUSTER,
            store=Store(),
            consensus=self.member,
            cluster_key=cluster.key,
            key_file=self.key_file,
        )
        self.manager = Manager(deps, self.clock, random.Random(self.number))
        self._life = cluster.group.create_task(self.manager.run())

    async def stop(self) -> None:
        member, self.member = self.member, None
        if member is not None and self._life is not None:
            self._life.cancel()
            await asyncio.wait([self._life])
            await member.close()


class ManagerCluster:
    """An in-process test cluster of managers. All requests go directly to the leader, so forwarding is not exercised."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.group = group
        self.network = Network()
        self.key = RootKey.generate()
        self.hosts: list[Host] = []

    async def bootstrap(self) -> Host:
        """Bootstrap the cluster with its first manager."""
        host = self._new_host()
        host.node_id = NodeId("first")
        await host.start(self, Membership.sole("first", "10.0.0.1:2378"))
        writer = host.manager.writer
        await writer.wait_ready()
        authority = new_authority(self.key.sealer(Purpose.AUTHORITY), CLUSTER, SystemClock().now())
        assert isinstance(await writer.submit(CreateAuthority(authority=authority, principal=SYSTEM)), Applied)
        host.certificate = host.manager.issuer.issue_node(host.key.request(), host.node_id, Role.MANAGER)
        node = Node(id=host.node_id, created_at=Instant(0), role=Role.MANAGER)
        registration = host.registration()
        await writer.submit(RegisterNode(id=host.node_id, description=registration.description, node=node))
        await writer.submit(registration)
        return host

    async def join(self, role: Role) -> Host:
        """Join a new node with the token for `role`."""
        host = self._new_host()
        answer = await self.ask_to_join(host, role)
        host.node_id, host.certificate = NodeId(answer.node_id), answer.certificate
        await self.register(host)
        if role is Role.MANAGER:
            await self.add_manager(host)
        return host

    async def ask_to_join(self, host: Host, role: Role) -> JoinResponse:
        leader = (await self.leader()).manager
        secret = leader.issuer.token(role).secret
        answer = await leader.joiners.join(
            JoinRequest(secret=secret, request=host.key.request(), hostname="new", version=__version__)
        )
        assert isinstance(answer, JoinResponse)
        return answer

    async def add_manager(self, host: Host) -> None:
        """Add a node that has a manager certificate to Raft, and start its manager."""
        cluster = (await self.leader()).manager.cluster
        answer = await self.retry(
            lambda: cluster.become_manager(BecomeManagerRequest(address=host.address), as_node(host.node_id))
        )
        assert answer.cluster_key == self.key.material
        await host.start(self, decode_membership(answer.membership))
        await self.until(lambda: self.voters() == {one.node_id for one in self.hosts if one.member is not None})

    async def renew(self, host: Host) -> None:
        """Renew a node's certificate and register the new one."""
        leader = await self.leader()
        key = NodeKey.create()
        answer = await leader.manager.cluster.renew(RenewRequest(request=key.request()), as_node(host.node_id))
        host.key, host.certificate = key, answer.certificate
        await self.register(host)

    async def register(self, host: Host) -> None:
        await self.retry(lambda: self._register(host))

    async def _register(self, host: Host) -> None:
        await (await self.leader()).manager.writer.submit(host.registration())

    def voters(self) -> set[str]:
        """Return the reachable voters if all running managers agree on them, else an empty set."""
        views = [self.voters_of(host) for host in self.hosts if host.member is not None]
        return views[0] if views and all(view == views[0] for view in views) else set()

    @staticmethod
    def voters_of(host: Host) -> set[str]:
        return {
            status.id
            for status in host.manager.writer.view.node_statuses.values()
            if status.manager is not None and status.manager.voter and status.manager.reachable
        }

    async def leader(self) -> Host:
        """Wait for a leader that is ready, and return it."""

        def leading() -> list[Host]:
            return [host for host in self.hosts if host.member is not None and host.manager.role.dispatcher is not None]

        await self.until(lambda: len(leading()) == 1)
        return leading()[0]

    async def transfer_leadership(self) -> Host:
        """Transfer leadership, and return the new leader once the old one has stepped down."""
        former = await self.leader()
        assert former.member is not None
        await former.member.transfer_leadership()
        await self.until(lambda: former.manager.role.dispatcher is None)
        return await self.leader()

    async def until(self, is_so: Callable[[], bool]) -> None:
        async with asyncio.timeout(WAIT_SECONDS):
            while not is_so():
                await asyncio.sleep(0.01)

    async def retry[T](self, ask: Callable[[], Awaitable[T]]) -> T:
        """Call `ask` until it stops raising retryable errors, and return its result."""
        async with asyncio.timeout(WAIT_SECONDS):
            while True:
                try:
                    return await ask()
                except StackdError as error:
                    if error.retry.value == "never":
                        raise
                    await asyncio.sleep(0.05)

    def _new_host(self) -> Host:
        self.hosts.append(Host(len(self.hosts) + 1))
        return self.hosts[-1]


@asynccontextmanager
async def some_hosts() -> AsyncIterator[ManagerCluster]:
    async with asyncio.TaskGroup() as group:
        hosts = ManagerCluster(group)
        try:
            yield hosts
        finally:
            for host in hosts.hosts:
                await host.stop()


def play(story: Callable[[ManagerCluster], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(100), some_hosts() as hosts:
            await story(hosts)

    asyncio.run(main())
