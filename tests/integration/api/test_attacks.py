"""Attacks on a manager's listeners. Each must have no effect other than a log line."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time

import grpc
import grpc.aio
import pytest

from stackd import __version__
from stackd.api.agent.messages import Goodbye, Hello
from stackd.api.cluster import BecomeManagerRequest, JoinTokenRequest, RenewRequest, UpdateNodeRequest
from stackd.api.rpc import codec
from stackd.api.rpc.method import Caller, Empty
from stackd.api.transport import join_protocol, mtls
from stackd.api.transport.agent_stream import open_session
from stackd.api.transport.join_protocol import JoinRequest
from stackd.api.transport.mtls import TlsMaterial, secure_channel
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import HOUR, Duration, Instant
from stackd.engine.admit.inputs import RemoveNode, UpdateNode
from stackd.engine.state.values import NodeDescription, Principal, PrincipalKind, Role
from stackd.raft import transport
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey
from stackd.security.tls import unverified_context
from tests.support.fakes.manager_cluster import CLUSTER, Host
from tests.support.hosts.exposed_manager import ANN, METHOD, Attacked, attack, drained, outcome

NOW = Instant(time.time_ns())
MANY = 500


def forged(
    node: str, role: Role = Role.MANAGER, cluster: str = CLUSTER, authority: CertificateAuthority | None = None
) -> TlsMaterial:
    """Return a certificate with valid fields, signed by a CA other than the cluster's."""
    key = NodeKey.create()
    authority = authority or CertificateAuthority.create(NOW)
    certificate = authority.issue(key.request(), NodeIdentity(NodeId(node), role, cluster), NOW, Duration(HOUR))
    return TlsMaterial(certificate, key.pem(), authority.root.pem)


def expired(manager: Attacked, host: Host) -> TlsMaterial:
    """Return a certificate for the node that expired yesterday."""
    issuer = manager.host.manager.issuer
    signer, key = issuer._current_signer(issuer.row), NodeKey.create()  # no manager would issue an expired certificate
    identity = NodeIdentity(host.node_id, host.role, CLUSTER)
    certificate = signer.issue(key.request(), identity, Instant(NOW - 24 * HOUR), Duration(2 * HOUR))
    return TlsMaterial(certificate, key.pem(), issuer.roots)


async def session_refusal(manager: Attacked, material: TlsMaterial, node: NodeId) -> str:
    """Open an agent session as `node` with this certificate, and return the rejection reason, or "".

    If the manager ends the call while `Hello` is being written, grpcio replaces the manager's status with an internal error.
    The session is then opened again, as an agent would do.
    """
    for _ in range(10):
        if "Internal error from Core" not in (reason := await _open_session_once(manager, material, node)):
            break
    return reason


async def _open_session_once(manager: Attacked, material: TlsMaterial, node: NodeId) -> str:
    async with secure_channel(manager.address, material) as channel:
        try:
            stream = await open_session(channel)
            await stream.send(Hello(node_id=node, description=NodeDescription(hostname="x"), version=__version__))
            answer = await stream.receive()
        except (StackdError, grpc.aio.AioRpcError) as exc:
            return str(exc)
        return answer.reason if isinstance(answer, Goodbye) else ""


# Certificates


@pytest.mark.parametrize("kind", ["none", "of another authority", "expired"])
def test_manager_rejects_missing_foreign_or_expired_client_certificates(kind: str) -> None:
    async def scenario(manager: Attacked) -> None:
        roots = manager.host.manager.issuer.roots
        if kind == "none":
            credentials = grpc.ssl_channel_credentials(roots)
            options = (("grpc.ssl_target_name_override", mtls.MANAGER_NAME),)
            async with grpc.aio.secure_channel(manager.address, credentials, options=options) as channel:
                assert await outcome(channel, METHOD["Info"], Empty()) == "UNAVAILABLE"
            assert "certificate" in await manager.raft_refusal(None, "m2")
            return
        material = forged(manager.host.node_id) if kind == "of another authority" else expired(manager, manager.host)
        material = TlsMaterial(material.certificate, material.key, roots)
        assert await manager.call(material, "Info", Empty()) == "UNAVAILABLE"
        assert await session_refusal(manager, material, manager.host.node_id) != ""
        assert "not trusted" in await manager.raft_refusal(material, "m2")

    attack(scenario)


def test_manager_rejects_a_certificate_for_another_cluster_from_the_same_root() -> None:
    async def scenario(manager: Attacked) -> None:
        issuer = manager.host.manager.issuer
        material = forged(manager.host.node_id, cluster="cluster2", authority=issuer._current_signer(issuer.row))
        assert await manager.call(material, "Info", Empty(), ANN) == "api.access.denied"
        assert "another cluster" in await manager.raft_refusal(material, manager.host.node_id)

    attack(scenario)


def test_worker_certificate_is_denied_manager_calls_and_raft_connections() -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        material = manager.material(worker)
        promote = UpdateNodeRequest(name=worker.node_id, role=Role.MANAGER)
        assert (
            await manager.call(material, "BecomeManager", BecomeManagerRequest(address="10.0.0.9:2377")) == "api.access.denied"
        )
        assert await manager.call(material, "JoinToken", JoinTokenRequest(role=Role.MANAGER)) == "api.access.denied"
        assert await manager.call(material, "UpdateNode", promote) == "api.access.denied"
        assert "does not have a manager certificate" in await manager.raft_refusal(material, worker.node_id)
        assert any(f"refused: who=node:{worker.node_id}" in line for line in manager.log.lines)

    attack(scenario)


def test_worker_cannot_forward_calls_for_another_caller() -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        admin = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="0"))
        rotate = JoinTokenRequest(role=Role.MANAGER)
        assert await manager.call(manager.material(worker), "RotateToken", rotate, admin) == "api.caller.forged"
        assert any("cannot forward calls for another caller" in line for line in manager.log.lines)

    attack(scenario)


def test_agent_session_is_rejected_if_it_claims_another_node_id() -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        said = await session_refusal(manager, manager.material(worker), manager.host.node_id)
        assert said == f"node {worker.node_id} claims to be node {manager.host.node_id}"

    attack(scenario)


def test_removed_node_is_denied_access_with_its_old_certificate() -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        material = manager.material(worker)
        async with secure_channel(manager.address, material) as channel:
            stream = await open_session(channel)
            await stream.send(Hello(node_id=worker.node_id, description=NodeDescription(hostname="x"), version=__version__))
            await stream.receive()
            remove = RemoveNode(id=worker.node_id, principal=ANN.principal, force=True)
            await manager.host.manager.writer.submit(remove)
            async with asyncio.timeout(20):
                while not isinstance(await stream.receive(), Goodbye):
                    pass
        assert "api.access.denied" in await session_refusal(manager, material, worker.node_id)
        renew = RenewRequest(request=NodeKey.create().request())
        assert await manager.call(material, "Renew", renew) == "api.access.denied"

    attack(scenario)


def test_raft_rejects_the_old_certificate_of_a_demoted_manager() -> None:
    async def scenario(manager: Attacked) -> None:
        hosts, writer = manager.hosts, manager.host.manager.writer
        second = await hosts.join(Role.MANAGER)
        old = manager.material(second)
        assert await manager.raft_refusal(old, second.node_id) == ""
        manager.raft.connected.clear()
        await writer.submit(UpdateNode(id=second.node_id, role=Role.WORKER, principal=ANN.principal))
        await hosts.until(lambda: hosts.voters_of(manager.host) == {manager.host.node_id})
        assert "no longer a manager" in await manager.raft_refusal(old, second.node_id)
        assert await manager.call(old, "Info", Empty(), ANN) == "api.access.denied"

    attack(scenario)


# Tokens


async def try_join(manager: Attacked, secret: str) -> str:
    """Try to join with this secret. Return the error code, or "" on success."""
    token = manager.host.manager.issuer.token(Role.WORKER)
    request = JoinRequest(secret=secret, request=NodeKey.create().request(), hostname="new", version=__version__)
    try:
        await join_protocol.join(f"127.0.0.1:{manager.join_port}", token, request)
    except StackdError as error:
        return error.code
    return ""


def test_join_rejects_rotated_and_guessed_tokens() -> None:
    async def scenario(manager: Attacked) -> None:
        control, issuer = manager.host.manager.cluster, manager.host.manager.issuer
        old = issuer.token(Role.WORKER).secret
        assert await try_join(manager, old) == ""
        nodes = len(manager.host.manager.writer.view.nodes)
        await control.rotate_token(JoinTokenRequest(role=Role.WORKER), ANN)
        assert await try_join(manager, old) == "cluster.token.wrong"
        assert await try_join(manager, "") == "cluster.token.wrong"
        assert await try_join(manager, "x" * 25) == "cluster.token.wrong"
        assert len(manager.host.manager.writer.view.nodes) == nodes
        assert sum("join request rejected" in line and "cluster.token.wrong" in line for line in manager.log.lines) == 3
        assert old not in "".join(manager.log.lines)

    attack(scenario)


# Malformed input


async def send_until_closed(port: int, data: bytes, *, tls: bool = False) -> None:
    """Send `data` and wait until the server closes the connection."""
    context = unverified_context() if tls else None
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    except OSError:
        return
    with contextlib.suppress(OSError):
        writer.write(data)
        await writer.drain()
    async with asyncio.timeout(20):
        await drained(reader)
    writer.transport.abort()


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(1000),
        b"\x16\x03\x01\xff\xff" + bytes(70_000),
        b"\xff" * 1_000_000,
    ],
    ids=["HTTP", "HTTP/2 without TLS", "a handshake that is none", "a megabyte"],
)
def test_all_manager_ports_close_connections_that_send_garbage(garbage: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_protocol, "SERVE_SECONDS", 1.0)

    async def scenario(manager: Attacked) -> None:
        await asyncio.gather(
            *(send_until_closed(port, garbage) for port in (manager.port, manager.join_port, manager.raft.port))
        )

    attack(scenario)


def test_oversized_message_fails_only_its_own_call() -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        async with secure_channel(manager.address, manager.material(worker)) as channel:
            call = channel.unary_unary(METHOD["Renew"].path)
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call(bytes(codec.MAX_MESSAGE_BYTES + 1), timeout=20)
            assert caught.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            renew = RenewRequest(request=NodeKey.create().request())
            assert await outcome(channel, METHOD["Renew"], renew) == ""

    attack(scenario)


@pytest.mark.parametrize("data", [b"\xc1", b"\x91" * 1000, b"\xdd\xff\xff\xff\xff", b"\x81\xa7request\xc6\xff\xff\xff\xff"])
def test_malformed_request_gets_an_error_response(data: bytes) -> None:
    async def scenario(manager: Attacked) -> None:
        worker = await manager.hosts.join(Role.WORKER)
        async with secure_channel(manager.address, manager.material(worker)) as channel:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await channel.unary_unary(METHOD["Renew"].path)(data, timeout=20)
            assert caught.value.details() == "api.message.malformed"
            stream = channel.stream_stream(f"/{codec.DISPATCHER_SERVICE}/Session")()
            await stream.write(data)
            async with asyncio.timeout(20):
                while await stream.read() is not grpc.aio.EOF:
                    pass

    attack(scenario)


# Connection floods and timeouts


def resident_bytes() -> int:
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def open_idle_connections(port: int, number: int, data: bytes = b"") -> list[asyncio.StreamWriter]:
    """Open `number` connections that send `data` and then stay idle."""
    writers = []
    for _ in range(number):
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(data)
        writers.append(writer)
    return writers


def test_hundreds_of_idle_connections_do_not_block_clients_or_use_much_memory() -> None:
    """Half of the connections stall in the TLS handshake. New clients must still be served on every port."""

    async def scenario(manager: Attacked) -> None:
        second = await manager.hosts.join(Role.MANAGER)
        before = resident_bytes()
        ports = (manager.port, manager.join_port, manager.raft.port)
        held = [
            await open_idle_connections(port, MANY // 2, data) for port in ports for data in (b"", b"\x16\x03\x01\x02\x00\x01")
        ]
        assert await try_join(manager, manager.host.manager.issuer.token(Role.WORKER).secret) == ""
        assert await manager.call(manager.material(second), "Info", Empty(), ANN) == ""
        assert await manager.raft_refusal(manager.material(second), second.node_id) == ""
        await manager.unharmed()
        assert resident_bytes() - before < 100 << 20
        assert manager.honest.longest_wait_seconds < mtls.HANDSHAKE_SECONDS, "it has waited for somebody's handshake"
        for writer in (writer for writers in held for writer in writers):
            writer.transport.abort()

    attack(scenario)


def test_all_manager_ports_close_idle_connections_after_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_protocol, "SERVE_SECONDS", 1.0)

    async def scenario(manager: Attacked) -> None:
        ports = (manager.port, manager.join_port, manager.raft.port)
        began = asyncio.get_running_loop().time()
        await asyncio.gather(*(send_until_closed(port, b"") for port in ports))
        most = max(mtls.HANDSHAKE_SECONDS, transport.DEFAULT_TRANSPORT_LIMITS.handshake_seconds)
        assert asyncio.get_running_loop().time() - began < most + 10

    attack(scenario)
