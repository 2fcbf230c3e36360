"""Tests of node certificate renewal, against simulated managers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from stackd.api.agent.messages import NodeConfig
from stackd.api.cluster import RenewResponse
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import DAY, SECOND, Duration, Instant
from stackd.daemon.roles.certificate_renewal import EXPIRED_SECONDS, CertificateRenewer
from stackd.daemon.state.ca_copy import CaCopy, renew_if_expired
from stackd.daemon.state.data_dir import DataDir
from stackd.daemon.state.identity import Identity
from stackd.engine.state.values import Role
from stackd.manager.auth.issuer import new_authority
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey
from stackd.security.keys import Purpose, RootKey
from tests.support.simulator.loop import EPOCH, VirtualClock, run

pytestmark = pytest.mark.slow

BEGIN = Instant(1_800_000_000 * SECOND)


class LoopClock:
    """A clock that follows the event loop's virtual time, starting at BEGIN."""

    def now(self) -> Instant:
        return Instant(BEGIN + int(asyncio.get_running_loop().time() * SECOND))


class Node:
    """A node with a certificate, which also acts as its own fake manager client."""

    def __init__(self, path: Path) -> None:
        self.authority = CertificateAuthority.create(BEGIN)
        self.roots = self.authority.root.pem
        self.role = Role.WORKER
        self.home = DataDir(path)
        self.requests = 0
        self.failures_left = 0
        self.renewals = 0
        self.signs = False
        key = NodeKey.create()
        identity = Identity(node_id=NodeId("n1"), cluster_id="c1", executor="process", managers=("a:2377",))
        self.home.save_membership(identity, self.certificate(key.request(), BEGIN), key, self.roots, BEGIN)
        assert self.home.credentials is not None
        self.credentials = self.home.credentials
        reach: Any = self
        self.renewal = CertificateRenewer(
            self.home, self.credentials, reach, LoopClock(), random.Random(1), self._renewed, self._renew_alone
        )

    def certificate(self, request: bytes, now: Instant) -> bytes:
        return self.authority.issue(request, NodeIdentity(NodeId("n1"), self.role, "c1"), now)

    async def call(self, _method: object, request: Any) -> RenewResponse:
        self.requests += 1
        if self.failures_left:
            self.failures_left -= 1
            raise Unavailable("daemon.no_manager", "nobody is there")
        certificate = self.certificate(request.request, LoopClock().now())
        return RenewResponse(certificate=certificate, roots=self.roots, managers=("b:2377",))

    def managers(self) -> tuple[str, ...]:
        return ()

    def _renewed(self) -> None:
        self.renewals += 1

    def _renew_alone(self) -> None:
        if self.signs:
            request = NodeKey.load(self.credentials.material().key)
            certificate = self.certificate(request.request(), LoopClock().now())
            self.credentials.renew(certificate, request, LoopClock().now())


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def play(node: Node, scenario: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        life = asyncio.create_task(node.renewal.run())
        await scenario()
        life.cancel()
        await asyncio.wait([life])

    run(main())


def test_certificate_is_renewed_in_the_second_half_of_each_lifetime(node: Node) -> None:
    first = node.credentials.presented.not_after

    async def scenario() -> None:
        await asyncio.sleep(44 * 86400)
        assert node.requests == 0
        await asyncio.sleep(30 * 86400)
        assert (node.requests, node.renewals) == (1, 1)
        assert node.credentials.presented.not_after > first
        assert node.home.identity.managers == ("b:2377",)
        await asyncio.sleep(74 * 86400)
        assert node.requests in (2, 3)  # each time after 45 to 72 days

    play(node, scenario)


def test_renewal_requested_by_a_manager_happens_within_the_given_period(node: Node) -> None:
    async def scenario() -> None:
        await asyncio.sleep(10)
        node.role = Role.MANAGER
        node.renewal.apply_config(NodeConfig(managers=("c:2377",), roots=node.roots, renew_within_ns=Duration(100 * SECOND)))
        node.renewal.apply_config(NodeConfig(managers=("c:2377",), roots=node.roots, renew_within_ns=Duration(0)))
        due = (node.renewal.due - LoopClock().now()) / SECOND
        assert 0 < due < 100
        await asyncio.sleep(due - 1)
        assert node.requests == 0
        await asyncio.sleep(2)
        assert node.renewal.certificate().role is Role.MANAGER
        await asyncio.sleep(1000)
        assert node.renewals == 1

    play(node, scenario)


def test_certificate_is_not_renewed_after_the_manager_withdraws_its_renewal_request(node: Node) -> None:
    async def scenario() -> None:
        await asyncio.sleep(1)
        node.renewal.apply_config(NodeConfig(renew_within_ns=Duration(100 * SECOND)))
        node.renewal.apply_config(NodeConfig())
        await asyncio.sleep(200)
        assert node.requests == 0

    play(node, scenario)


def test_renewal_retries_until_a_manager_is_reachable(node: Node) -> None:
    async def scenario() -> None:
        node.failures_left = 4
        node.renewal.apply_config(NodeConfig(renew_within_ns=Duration(0)))
        await asyncio.sleep(4)
        assert node.requests == 1
        await asyncio.sleep(120)
        assert (node.requests, node.renewals) == (5, 1)

    play(node, scenario)


def test_certificate_that_expired_without_a_leader_is_renewed_once_the_node_can_sign(node: Node) -> None:
    async def scenario() -> None:
        node.failures_left = 10**6
        await asyncio.sleep(91 * 86400)
        assert node.credentials.presented.expired(LoopClock().now())
        assert node.renewals == 0
        await asyncio.sleep(600)
        node.signs = True
        await asyncio.sleep(EXPIRED_SECONDS)
        assert not node.credentials.presented.expired(LoopClock().now())
        assert node.renewals == 1

    play(node, scenario)


def test_new_ca_roots_from_a_manager_are_trusted_immediately(node: Node) -> None:
    async def scenario() -> None:
        both = node.roots + CertificateAuthority.create(BEGIN).root.pem
        node.renewal.apply_config(NodeConfig(roots=both))
        assert node.credentials.material().roots == both

    play(node, scenario)


def test_manager_renews_its_expired_certificate_with_its_local_copy_of_the_cluster_ca(node: Node) -> None:
    key = RootKey.generate()
    sealer = key.sealer(Purpose.AUTHORITY)
    copy = CaCopy(node.home.path)

    async def scenario() -> None:
        renew_if_expired(node.credentials, copy, sealer, LoopClock())
        assert copy.load() is None
        copy.save(new_authority(sealer, "c1", BEGIN))
        before = node.credentials.material()
        renew_if_expired(node.credentials, copy, sealer, LoopClock())
        assert node.credentials.material() == before
        await asyncio.sleep(91 * 86400)
        assert node.credentials.presented.expired(LoopClock().now())
        renew_if_expired(node.credentials, copy, RootKey.generate().sealer(Purpose.AUTHORITY), LoopClock())
        assert node.credentials.material() == before  # another cluster's key can't sign, and causes no error
        renew_if_expired(node.credentials, copy, sealer, LoopClock())
        assert node.credentials.presented.not_after > LoopClock().now() + 89 * DAY

    run(scenario())


def test_certificate_from_a_clock_that_was_ahead_is_replaced(node: Node) -> None:
    async def scenario() -> None:
        sealer, ahead = RootKey.generate().sealer(Purpose.AUTHORITY), VirtualClock(BEGIN - EPOCH + 120 * DAY)
        copy = CaCopy(node.home.path)
        copy.save(new_authority(sealer, "c1", BEGIN))
        renew_if_expired(node.credentials, copy, sealer, ahead)
        assert not node.credentials.presented.is_valid(LoopClock().now())
        renew_if_expired(node.credentials, copy, sealer, LoopClock())
        assert node.credentials.presented.is_valid(LoopClock().now())

    run(scenario())
