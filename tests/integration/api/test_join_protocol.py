"""Tests of the join protocol over real TLS on loopback: secrecy of the token, rejections and resource limits."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress

import pytest

from stackd import __version__
from stackd.api.transport import join_protocol
from stackd.api.transport.join_protocol import (
    JoinRequest,
    JoinResponse,
    RenewalRequest,
    join,
    manager_answers,
    renew_expired,
)
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.state.values import Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey, verify_certificate
from stackd.security.tls import unverified_context
from stackd.security.tokens import JoinToken, new_secret
from tests.integration.api.join_support import NOW, Manager

WAIT_SECONDS = 30.0


def a_request(token: JoinToken, key: NodeKey) -> JoinRequest:
    return JoinRequest(secret=token.secret, request=key.request(), hostname="host1", version=__version__)


def test_join_returns_a_certificate_with_the_tokens_role() -> None:
    manager, key = Manager(), NodeKey.create()

    async def scenario() -> JoinResponse:
        async with manager.serving():
            return await join(manager.address, manager.token, a_request(manager.token, key))

    response = asyncio.run(scenario())
    presented = verify_certificate(response.certificate, response.roots, NOW)
    assert presented.identity == NodeIdentity(NodeId("n1"), Role.WORKER, "cluster1")
    assert key.matches_certificate(response.certificate)
    assert manager.seen[0].peer == "127.0.0.1"


def test_join_tells_which_manager_it_asked_first_and_names_an_unreachable_leader() -> None:
    leader = Manager()
    follower = Manager(leader.authority, leader.secrets)
    request = a_request(leader.token, NodeKey.create())

    async def scenario() -> None:
        async with follower.serving():
            async with leader.serving():
                follower.redirect = leader.address
                assert (await join(leader.address, leader.token, request)).contacted == "m:1"
                assert (await join(follower.address, leader.token, request)).contacted == "follower:1"
                assert await manager_answers(leader.address, leader.roots())
                assert not await manager_answers(leader.address, Manager().roots())
            assert not await manager_answers(leader.address, leader.roots())
            with pytest.raises(Unavailable) as caught:
                await join(follower.address, leader.token, request)
            assert "--advertise-addr" in caught.value.hint

    asyncio.run(scenario())


def test_expired_certificate_is_renewed_without_a_token() -> None:
    manager, key = Manager(), NodeKey.create()
    old = manager.authority.issue(key.request(), NodeIdentity(NodeId("n1"), Role.WORKER, "cluster1"), NOW)
    request = RenewalRequest(certificate=old, request=key.request())

    async def scenario() -> JoinResponse:
        async with manager.serving():
            return await renew_expired(manager.address, manager.roots(), request)

    assert verify_certificate(asyncio.run(scenario()).certificate, manager.roots(), NOW).node.node_id == "n1"
    assert manager.renewed == [request]


def test_join_with_a_wrong_secret_raises_the_managers_error() -> None:
    manager = Manager()
    token = JoinToken(manager.token.digest, new_secret())

    async def scenario() -> None:
        async with manager.serving():
            await join(manager.address, token, a_request(token, NodeKey.create()))

    with pytest.raises(Refused) as caught:
        asyncio.run(scenario())
    assert caught.value.code == "cluster.token.wrong"


def test_join_never_sends_the_secret_to_another_cluster() -> None:
    manager = Manager()
    token = JoinToken(CertificateAuthority.create(NOW).root.digest, manager.secrets.worker)

    async def scenario() -> None:
        async with manager.serving():
            await join(manager.address, token, a_request(token, NodeKey.create()))

    with pytest.raises(StackdError) as caught:
        asyncio.run(scenario())
    assert caught.value.code == "security.root.other"
    assert manager.seen == []


def test_join_token_secret_is_never_sent_to_a_server_that_lacks_the_root_ca_key() -> None:
    manager = Manager()

    async def scenario() -> None:
        async with manager.serving(shown=CertificateAuthority.create(NOW)):
            await join(manager.address, manager.token, a_request(manager.token, NodeKey.create()))

    with pytest.raises(StackdError) as caught:
        asyncio.run(scenario())
    assert caught.value.code == "security.root.other"
    assert manager.seen == []


def test_join_follows_a_followers_redirect_to_the_leader() -> None:
    leader = Manager()
    follower = Manager(authority=leader.authority, secrets=leader.secrets)

    async def scenario() -> JoinResponse:
        async with leader.serving(), follower.serving():
            follower.redirect = leader.address
            return await join(follower.address, leader.token, a_request(leader.token, NodeKey.create()))

    assert asyncio.run(scenario()).node_id == "n1"
    assert len(follower.seen) == len(leader.seen) == 1


def test_join_gives_up_on_a_redirect_loop() -> None:
    manager = Manager()

    async def scenario() -> None:
        async with manager.serving():
            manager.redirect = manager.address
            await join(manager.address, manager.token, a_request(manager.token, NodeKey.create()))

    with pytest.raises(Unavailable, match="disagree"):
        asyncio.run(scenario())
    assert len(manager.seen) == join_protocol.REDIRECTS_LIMIT


def test_join_error_includes_the_address_of_an_unreachable_manager() -> None:
    manager = Manager()

    async def scenario() -> None:
        async with manager.serving():
            pass
        await join(manager.address, manager.token, a_request(manager.token, NodeKey.create()))

    with pytest.raises(Unavailable, match="join port at 127"):
        asyncio.run(scenario())


async def send_raw(manager: Manager, data: bytes) -> bytes:
    """Send raw bytes and return what the manager sends until it closes the connection, even during the handshake."""
    async with asyncio.timeout(WAIT_SECONDS):
        with suppress(OSError):
            reader, writer = await asyncio.open_connection("127.0.0.1", manager.port, ssl=unverified_context())
            try:
                writer.write(data)
                return await reader.read()
            finally:
                writer.transport.abort()
    return b""


@pytest.mark.parametrize(
    "said",
    [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xff\xff\xff\xff",
        b"\x00\x01\x00\x01",
        b"\x00\x00\x00\x05hello",
        b"\x00\x00\x00\x01\xc1",
    ],
)
def test_join_listener_drops_garbage_and_still_serves_the_next_node(said: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    manager = Manager()

    async def scenario() -> bytes:
        async with manager.serving():
            with monkeypatch.context() as hurried:
                hurried.setattr(join_protocol, "SERVE_SECONDS", 1.0)
                left = await send_raw(manager, said)
            await join(manager.address, manager.token, a_request(manager.token, NodeKey.create()))
        return left

    assert asyncio.run(scenario()) == b""


def test_join_listener_times_out_slow_and_idle_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_protocol, "SERVE_SECONDS", 1.0)
    manager = Manager()

    async def scenario() -> None:
        async with manager.serving():
            silent, writer = await asyncio.open_connection("127.0.0.1", manager.port)
            assert await send_raw(manager, b"\x00") == b""
            async with asyncio.timeout(WAIT_SECONDS):
                with suppress(ConnectionResetError):
                    assert await silent.read() == b""
            writer.transport.abort()

    asyncio.run(scenario())


def test_join_listener_evicts_the_oldest_connection_at_its_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(join_protocol, "CONNECTIONS_LIMIT", 2)
    manager = Manager()

    async def scenario() -> None:
        async with manager.serving():
            held = [await asyncio.open_connection("127.0.0.1", manager.port) for _ in range(3)]
            async with asyncio.timeout(WAIT_SECONDS):
                assert await held[0][0].read() == b""
            await join(manager.address, manager.token, a_request(manager.token, NodeKey.create()))
            for _, writer in held:
                writer.transport.abort()

    asyncio.run(scenario())


def test_join_request_repr_omits_the_secret() -> None:
    request = JoinRequest(secret="hush", request=b"")
    assert "hush" not in repr(request)


def test_join_listener_rejects_tls_older_than_1_3() -> None:
    manager = Manager()
    old = unverified_context()
    old.minimum_version = ssl.TLSVersion.TLSv1_2
    old.maximum_version = ssl.TLSVersion.TLSv1_2

    async def scenario() -> None:
        async with manager.serving():
            with pytest.raises((ssl.SSLError, OSError)):
                await asyncio.open_connection("127.0.0.1", manager.port, ssl=old)

    asyncio.run(scenario())
