"""Tests of the node configuration sent to agents: manager addresses, trusted roots and certificate renewal."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from stackd import __version__
from stackd.api.agent.messages import Assignments, Goodbye, Heartbeat, Hello, NodeConfig, Welcome
from stackd.api.rpc.stream import memory_pair
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import RegisterNode
from stackd.engine.state.model import CertificateAuthority, Node, Row
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import ManagerStatus, NodeCertificate, NodeDescription, NodeState, Role, RootRotation
from tests.support.builders.manager import NODE, NOW, DispatcherHarness

AUTHORITY = CertificateAuthority(
    cluster="c1", root_pem=b"old;", issuer="k1", sealed_key=b"", sealed_secrets=b"", created_at=NOW
)
ROTATING = CertificateAuthority(
    cluster="c1",
    root_pem=b"old;",
    issuer="k1",
    sealed_key=b"",
    sealed_secrets=b"",
    created_at=NOW,
    rotation=RootRotation(root_pem=b"new;", sealed_key=b"", crossed_pem=b"", issuer="k2", started_at=NOW),
)


def certificate(role: Role = Role.WORKER, issuer: str = "k1") -> NodeCertificate:
    return NodeCertificate(role=role, issuer=issuer, until=Instant(9))


def status(node: str = NODE, shown: NodeCertificate | None = None, manager: ManagerStatus | None = None) -> NodeStatus:
    return NodeStatus(id=NodeId(node), state=NodeState.READY, at=NOW, certificate=shown, manager=manager)


def a_node(role: Role = Role.WORKER) -> Node:
    return Node(id=NODE, created_at=NOW, role=role)


async def opened(harness: DispatcherHarness, group: asyncio.TaskGroup, hello: Hello | None = None) -> tuple[Any, Welcome]:
    """Open a session and return the agent's stream and the Welcome, after reading the first assignments."""
    agent, manager = memory_pair()
    assert harness.dispatcher is not None
    group.create_task(harness.dispatcher.serve(manager))
    await agent.send(hello or Hello(node_id=NODE, description=NodeDescription(hostname="box"), version=__version__))
    welcome = await agent.receive()
    assert isinstance(welcome, Welcome)
    assert isinstance(await agent.receive(), Assignments)
    return agent, welcome


def session(
    story: Callable[[DispatcherHarness, Any, Welcome], Awaitable[None]], *rows: Row, hello: Hello | None = None
) -> None:
    async def main() -> None:
        harness = DispatcherHarness(*rows)
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            agent, welcome = await opened(harness, group, hello)
            await story(harness, agent, welcome)
            assert harness.dispatcher is not None
            await harness.dispatcher.stop()

    asyncio.run(main())


def test_connecting_agent_receives_the_manager_addresses_leader_first_and_the_root_cas() -> None:
    async def story(_desk: DispatcherHarness, _agent: Any, welcome: Welcome) -> None:
        assert welcome.standing == NodeConfig(managers=("z:2377", "a:2377"), roots=b"old;")

    managers = (
        status("m1", manager=ManagerStatus(address="a:2377")),
        status("m2", manager=ManagerStatus(address="z:2377", leader=True)),
        status("m3", manager=ManagerStatus()),  # has no listener
    )
    session(story, AUTHORITY, a_node(), status(shown=certificate()), *managers)


def test_standalone_node_gets_an_empty_node_config() -> None:
    async def story(_desk: DispatcherHarness, _agent: Any, welcome: Welcome) -> None:
        assert welcome.standing == NodeConfig()

    session(story, a_node(), status())


def test_node_is_asked_to_renew_its_certificate_immediately_when_its_role_changes() -> None:
    async def story(harness: DispatcherHarness, agent: Any, welcome: Welcome) -> None:
        assert welcome.standing.renew_within_ns is None
        harness.write(a_node(Role.MANAGER))
        assert (await agent.receive()).renew_within_ns == 0
        harness.write(status(shown=certificate(Role.MANAGER)))
        assert (await agent.receive()).renew_within_ns is None

    session(story, AUTHORITY, a_node(), status(shown=certificate()))


def test_demoted_manager_is_asked_to_renew_after_its_removal_from_raft() -> None:
    manager = status(shown=certificate(Role.MANAGER), manager=ManagerStatus(address="a:2377"))

    async def story(harness: DispatcherHarness, agent: Any, welcome: Welcome) -> None:
        harness.write(a_node(Role.WORKER))  # does not change the node's config yet
        harness.write(status(shown=certificate(Role.MANAGER)))
        assert await agent.receive() == NodeConfig(roots=b"old;", renew_within_ns=0)  # type: ignore[arg-type]

    session(story, AUTHORITY, a_node(Role.MANAGER), manager)


def test_root_rotation_sends_both_roots_and_staggers_renewals() -> None:
    async def story(harness: DispatcherHarness, agent: Any, welcome: Welcome) -> None:
        harness.write(ROTATING)
        received = await agent.receive()
        assert received.roots == b"old;new;"
        assert 0 < received.renew_within_ns <= SECOND
        harness.write(status(shown=certificate(issuer="k2")))
        assert (await agent.receive()).renew_within_ns is None

    session(story, AUTHORITY, a_node(), status(shown=certificate()))


def test_nodes_certificate_info_is_stored_when_its_agent_connects_and_when_it_changes() -> None:
    hello = Hello(node_id=NODE, description=NodeDescription(hostname="box"), version=__version__, certificate=certificate())

    async def story(harness: DispatcherHarness, agent: Any, welcome: Welcome) -> None:
        await agent.send(Heartbeat(number=1, certificate=certificate(issuer="k2")))
        await agent.receive()  # the renewal shows that the heartbeat was processed
        while len(harness.inputs) < 2:
            await asyncio.sleep(0)
        received = [one.certificate for one in harness.inputs if isinstance(one, RegisterNode)]
        assert received == [certificate(), certificate(issuer="k2")]
        assert all(one.description.hostname == "box" for one in harness.inputs if isinstance(one, RegisterNode))

    session(story, AUTHORITY, a_node(), status(), hello=hello)


def test_agent_that_claims_a_node_id_other_than_its_certificates_is_rejected() -> None:
    async def main() -> None:
        harness = DispatcherHarness(a_node())
        agent, manager = memory_pair()
        assert harness.dispatcher is not None
        await agent.send(Hello(node_id=NODE, description=NodeDescription(hostname="box"), version=__version__))
        await harness.dispatcher.serve(manager, peer=NodeId("other"))
        assert isinstance(await agent.receive(), Goodbye)
        assert harness.inputs == []

    asyncio.run(main())
