"""Tests of the mTLS listener on loopback: authentication, and certificate rotation while serving."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import grpc
import grpc.aio
import pytest

from stackd.api.transport.mtls import Peer, TlsMaterial, peer_of, secure_channel, serve_tls
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.base.time import HOUR, Duration, Instant
from stackd.engine.state.values import Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey
from tests.support.pki.external_roots import a_root

NOW = Instant(time.time_ns())
CALL_SECONDS = 30


@pytest.fixture(scope="module")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create(NOW)


def material(
    authority: CertificateAuthority, name: str, role: Role = Role.WORKER, roots: bytes = b"", now: Instant = NOW
) -> TlsMaterial:
    key = NodeKey.create()
    certificate = authority.issue(key.request(), NodeIdentity(NodeId(name), role, "cluster1"), now, Duration(HOUR))
    return TlsMaterial(certificate, key.pem(), roots or authority.root.pem)


class Listener:
    """A listener whose only method returns the caller's node ID. Its `material` can be replaced."""

    def __init__(self, shown: TlsMaterial) -> None:
        self.material = shown
        self.peers: list[Peer] = []
        self.port = 0

    async def who(self, _request: bytes, context: Any) -> bytes:
        self.peers.append(peer_of(context))
        return self.peers[-1].presented.identity.node_id.encode()

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        methods = {"Who": grpc.unary_unary_rpc_method_handler(self.who)}
        handlers = [grpc.method_handlers_generic_handler("test", methods)]
        async with serve_tls("127.0.0.1:0", lambda: self.material, handlers) as self.port:
            yield

    async def ask(self, shown: TlsMaterial, server_name: str = "stackd-manager") -> str:
        channel = secure_channel(f"127.0.0.1:{self.port}", shown, server_name)
        try:
            return await ask(channel)
        finally:
            await channel.close()


async def ask(channel: grpc.aio.Channel) -> str:
    answer: bytes = await channel.unary_unary("/test/Who")(b"", timeout=CALL_SECONDS)
    return answer.decode()


def test_mtls_identifies_a_node_by_its_certificate(authority: CertificateAuthority) -> None:
    listener = Listener(material(authority, "m1", Role.MANAGER))

    async def scenario() -> None:
        async with listener.serving():
            assert await listener.ask(material(authority, "w1")) == "w1"

    asyncio.run(scenario())
    (peer,) = listener.peers
    assert peer.presented.identity == NodeIdentity(NodeId("w1"), Role.WORKER, "cluster1")
    assert peer.address == "127.0.0.1"
    assert not peer.is_manager


def test_mtls_attributes_interleaved_calls_to_the_right_callers(authority: CertificateAuthority) -> None:
    listener = Listener(material(authority, "m1", Role.MANAGER))

    async def scenario() -> None:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(listener.serving())
            shown = {name: material(authority, name) for name in ("w1", "w2")}
            channels = {name: secure_channel(f"127.0.0.1:{listener.port}", one) for name, one in shown.items()}
            for channel in channels.values():
                await stack.enter_async_context(channel)
            for _ in range(3):
                assert {name: await ask(channel) for name, channel in channels.items()} == {"w1": "w1", "w2": "w2"}

    asyncio.run(scenario())


def test_mtls_rejects_clients_without_a_valid_certificate(authority: CertificateAuthority) -> None:
    """The clients have no certificate, one from another CA, or an expired one."""
    listener = Listener(material(authority, "m1", Role.MANAGER))
    other = CertificateAuthority.create(NOW)
    strangers = (
        material(other, "w1", roots=authority.root.pem),
        material(authority, "w1", now=Instant(NOW - 3 * HOUR)),
    )

    async def scenario() -> None:
        async with listener.serving():
            for stranger in strangers:
                with pytest.raises(grpc.aio.AioRpcError):
                    await listener.ask(stranger)
            nothing = grpc.ssl_channel_credentials(authority.root.pem)
            options = (("grpc.ssl_target_name_override", "stackd-manager"),)
            async with grpc.aio.secure_channel(f"127.0.0.1:{listener.port}", nothing, options=options) as channel:
                with pytest.raises(grpc.aio.AioRpcError):
                    await ask(channel)

    asyncio.run(scenario())
    assert listener.peers == []


def test_mtls_client_rejects_a_foreign_manager_and_a_worker_posing_as_manager(authority: CertificateAuthority) -> None:
    other = CertificateAuthority.create(NOW)
    client = material(authority, "w1")

    async def scenario() -> None:
        for imposter in (material(other, "m1", Role.MANAGER, roots=authority.root.pem), material(authority, "w2")):
            listener = Listener(imposter)
            async with listener.serving():
                with pytest.raises(grpc.aio.AioRpcError):
                    await listener.ask(client)
            assert listener.peers == []

    asyncio.run(scenario())


def test_root_ca_rotation_keeps_existing_mtls_connections_open(authority: CertificateAuthority) -> None:
    new = authority.cross_sign(CertificateAuthority.create(NOW))
    both = authority.root.pem + new.root.pem
    listener = Listener(material(authority, "m1", Role.MANAGER))

    async def scenario() -> None:
        async with listener.serving():
            old = secure_channel(f"127.0.0.1:{listener.port}", material(authority, "w1"))
            assert await ask(old) == "w1"
            listener.material = material(new, "m1", Role.MANAGER, roots=both)
            assert await ask(old) == "w1"  # the existing connection stays open
            assert await listener.ask(material(authority, "w2")) == "w2"  # trusts the old root only
            assert await listener.ask(material(new, "w3", roots=new.root.pem)) == "w3"  # trusts the new root only
            listener.material = material(new, "m1", Role.MANAGER, roots=new.root.pem)
            with pytest.raises(grpc.aio.AioRpcError):
                await listener.ask(material(authority, "w4", roots=both))  # the old root is no longer trusted
            await old.close()

    asyncio.run(scenario())


def test_mtls_works_with_a_root_ca_created_by_openssl() -> None:
    authority = CertificateAuthority.from_user_root(*a_root(NOW), NOW)
    listener = Listener(material(authority, "m1", Role.MANAGER))

    async def scenario() -> None:
        async with listener.serving():
            assert await listener.ask(material(authority, "w1")) == "w1"

    asyncio.run(scenario())


def test_mtls_listener_error_names_the_port_in_use(authority: CertificateAuthority) -> None:
    listener = Listener(material(authority, "m1", Role.MANAGER))

    async def scenario() -> None:
        async with listener.serving():
            with pytest.raises(Refused, match=str(listener.port)):
                async with serve_tls(f"127.0.0.1:{listener.port}", lambda: listener.material, ()):
                    pass

    asyncio.run(scenario())
