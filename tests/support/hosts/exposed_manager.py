"""Fixture for security tests: a manager with its three listeners, legitimate cluster members, and hostile-client helpers.

The manager and its certificates are real, and run in the test's process. A legitimate worker (`Honest`) keeps a session open
throughout, and a legitimate manager makes occasional calls. An attack must not affect either.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
import msgspec

from stackd import __version__
from stackd.api.agent.messages import Heartbeat, Hello, LeaseRenewal, Welcome
from stackd.api.cluster import CLUSTER_METHODS
from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.rpc.method import Caller, Empty, Method
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.transport.agent_stream import ServerStream, open_session
from stackd.api.transport.forwarding import CALLER_KEY, by_certificate
from stackd.api.transport.join_protocol import serve_joiners
from stackd.api.transport.mtls import TlsMaterial, peer_of, secure_channel, serve_tls
from stackd.api.transport.server import grpc_handlers
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.engine.state.values import NodeDescription, Principal, PrincipalKind, Role
from stackd.manager.auth.peer_check import PeerCheck
from stackd.raft.address import listen
from stackd.raft.credentials import PeerCredentials
from stackd.raft.peers import Connected
from stackd.raft.peers import Hello as RaftHello
from stackd.raft.transport import TlsPeers
from stackd.security.tls import mutual_context, unverified_context
from tests.support.fakes.manager_cluster import CLUSTER, Host, ManagerCluster, play

METHOD = {method.name: method for method in CLUSTER_METHODS}
WAIT_SECONDS = 20.0


class LogLines(logging.Handler):
    """Logging handler that collects log messages in a list."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())


class Honest:
    """A legitimate worker that sends heartbeats and measures the manager's response time."""

    def __init__(self) -> None:
        self.answered = 0
        self.longest_wait_seconds = 0.0

    async def live(self, channel: grpc.aio.Channel, host: Host) -> None:
        loop = asyncio.get_running_loop()
        stream = await open_session(channel)
        await stream.send(Hello(node_id=host.node_id, description=NodeDescription(hostname="honest"), version=__version__))
        assert isinstance(await stream.receive(), Welcome)
        while True:
            began = loop.time()
            await stream.send(Heartbeat(number=self.answered + 1))
            while not isinstance(await stream.receive(), LeaseRenewal):
                pass
            self.answered += 1
            self.longest_wait_seconds = max(self.longest_wait_seconds, loop.time() - began)
            await asyncio.sleep(0.05)


class RaftPort:
    """The manager's Raft port, without a Raft node behind it. It only records which peers were accepted."""

    def __init__(self, host: Host, shown: TlsMaterial) -> None:
        contexts = {server: mutual_context(shown, server=server) for server in (False, True)}
        peers = PeerCheck(lambda: host.manager.writer.view, lambda: (), CLUSTER)
        credentials = PeerCredentials(
            client_context=lambda: contexts[False], server_context=lambda: contexts[True], node_id_of=peers.name_of
        )
        listener = listen("127.0.0.1", 0)
        self.port: int = listener.getsockname()[1]
        self.peers = TlsPeers(RaftHello(node=host.node_id, cluster=CLUSTER, feature_level=FEATURE_LEVEL), listener, credentials)
        self.connected: set[str] = set()

    async def run(self) -> None:
        while True:
            self.connected |= {event.peer for event in self.peers.poll(0) if isinstance(event, Connected)}
            await asyncio.sleep(0.005)


@dataclass
class Attacked:
    """The manager under attack. All its ports are on the loopback interface."""

    hosts: ManagerCluster
    host: Host
    port: int
    join_port: int
    raft: RaftPort
    honest: Honest
    log: LogLines

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def material(self, host: Host) -> TlsMaterial:
        return TlsMaterial(host.certificate, host.key.pem(), self.host.manager.issuer.roots)

    async def call(self, shown: TlsMaterial, name: str, request: msgspec.Struct, named: Caller | None = None) -> str:
        """Call an RPC, and return "" on success, else the error code, or the gRPC status if the manager wasn't reached.

        `named` is the caller on whose behalf the client claims to act.
        """
        async with secure_channel(self.address, shown) as channel:
            return await outcome(channel, METHOD[name], request, named)

    async def raft_refusal(self, shown: TlsMaterial | None, name: str) -> str:
        """Connect to the Raft port as the peer `name`, with or without a client certificate.

        Return "" if the connection is accepted, else the reason for the refusal.
        """
        try:
            context = unverified_context() if shown is None else mutual_context(shown, server=False)
            reader, writer = await asyncio.open_connection("127.0.0.1", self.raft.port, ssl=context)
        except (OSError, ssl.SSLError) as exc:
            return str(exc)
        frame = encode(RaftHello(node=name, cluster=CLUSTER, feature_level=FEATURE_LEVEL))
        writer.write(len(frame).to_bytes(4) + frame)
        ended = asyncio.ensure_future(drained(reader))
        try:
            await self.hosts.until(lambda: ended.done() or name in self.raft.connected)
            rejections = [line for line in self.log.lines if "rejected a Raft connection" in line]
            return "" if name in self.raft.connected or not rejections else rejections[-1].partition(" reason=")[2]
        finally:
            ended.cancel()
            writer.transport.abort()

    async def unharmed(self) -> None:
        """Check that the legitimate worker's heartbeats are still renewed, and that new calls are served."""
        before = self.honest.answered
        await self.hosts.until(lambda: self.honest.answered >= before + 2)
        assert await self.call(self.material(self.host), "Info", Empty(), ANN) == ""


ANN = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="ann"))


async def outcome(channel: grpc.aio.Channel, method: Method, request: msgspec.Struct, named: Caller | None = None) -> str:
    metadata = () if named is None else ((CALLER_KEY, encode(named)),)
    try:
        await channel.unary_unary(method.path)(codec.encode(request), timeout=WAIT_SECONDS, metadata=metadata)
    except grpc.aio.AioRpcError as exc:
        trailing = dict(exc.trailing_metadata() or ())
        if codec.FAILURE_KEY in trailing:
            return codec.error_of(codec.decode(trailing[codec.FAILURE_KEY], Failure)).code
        return str(exc.code().name)
    return ""


@asynccontextmanager
async def attacked(hosts: ManagerCluster) -> AsyncIterator[Attacked]:
    """Start a cluster's first manager with its listeners, and a worker that has a session with it."""
    host, honest, log = await hosts.bootstrap(), Honest(), LogLines()
    worker = await hosts.join(Role.WORKER)
    manager = host.manager
    shown = TlsMaterial(host.certificate, host.key.pem(), manager.issuer.roots)

    async def session(_requests: Any, context: Any) -> None:
        stream = ServerStream(context)
        try:
            peer = peer_of(context)
            await manager.role.serve(stream, address=peer.address, peer=manager.access.authorize_agent(peer))
        except StackdError as error:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, error.code)
        finally:
            await stream.close()

    sessions = {"Session": grpc.stream_stream_rpc_method_handler(session)}
    calls = RpcRouter(handlers_of(manager.cluster), access=manager.access)
    handlers = (
        *grpc_handlers(CLUSTER_METHODS, lambda _: calls, by_certificate(manager.access.identify)),
        grpc.method_handlers_generic_handler(codec.DISPATCHER_SERVICE, sessions),
    )
    logging.getLogger("stackd").addHandler(log)
    raft = RaftPort(host, shown)
    polling = asyncio.create_task(raft.run())
    try:
        async with (
            serve_tls("127.0.0.1:0", lambda: shown, handlers) as port,
            serve_joiners("127.0.0.1", 0, lambda: shown, manager.joiners) as join_port,
            secure_channel(f"127.0.0.1:{port}", TlsMaterial(worker.certificate, worker.key.pem(), shown.roots)) as channel,
        ):
            life = asyncio.create_task(honest.live(channel, worker))
            await hosts.until(lambda: honest.answered > 0)
            yield Attacked(hosts, host, port, join_port, raft, honest, log)
            assert not life.done(), life
            life.cancel()
            await asyncio.wait([life])
    finally:
        polling.cancel()
        raft.peers.close()
        logging.getLogger("stackd").removeHandler(log)


async def drained(reader: asyncio.StreamReader) -> None:
    """Read and discard data until the peer closes the connection."""
    with contextlib.suppress(OSError):
        while await reader.read(1 << 16):
            pass


def attack(story: Callable[[Attacked], Awaitable[None]]) -> None:
    """Run an attack scenario, then check that the manager still works."""

    async def main(hosts: ManagerCluster) -> None:
        async with attacked(hosts) as manager:
            await story(manager)
            await manager.unharmed()

    play(main)
