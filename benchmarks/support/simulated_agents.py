"""Many agents in one process, with simulated executors. Each has its own key, certificate and real gRPC session over TLS.

    python -m benchmarks.support.simulated_agents TOKEN JOIN_ADDRESS NAME NUMBER

The program joins NUMBER nodes to a real cluster, and runs until its standard input is closed. Whenever the number of agents
with a session changes, it prints a JSON line: {"at": monotonic seconds, "welcomed": count}. `benchmarks/suites/agents.py`
starts several of these processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import random
import sys
import time

from stackd import __version__
from stackd.agent.agent import Agent
from stackd.agent.options import MembershipHooks
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, NodeConfig
from stackd.api.rpc.stream import Stream
from stackd.api.transport.join_protocol import JoinRequest, join
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import open_node_stream
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.daemon.clock import SystemClock
from stackd.engine.state.values import NodeCertificate
from stackd.security.identity import NodeKey, read_certificate
from stackd.security.tokens import JoinToken
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost

MAX_CONCURRENT_JOINS = 8
"""Maximum number of concurrent joins. The manager's handshakes and signing are the bottleneck, so more would only queue."""
POLL_INTERVAL_SECONDS = 0.1


class SimulatedNode:
    """A simulated node's credentials, known managers and session state."""

    def __init__(self, node_id: NodeId, material: TlsMaterial, managers: tuple[str, ...]) -> None:
        self.node_id = node_id
        self.connected = False
        self._material = material
        self._managers = managers
        self._leader = ""

    def certificate(self) -> NodeCertificate:
        parsed = read_certificate(self._material.certificate)
        return NodeCertificate(role=parsed.node.role, issuer=parsed.issuer_key, until=parsed.not_after)

    def apply_config(self, config: NodeConfig) -> None:
        self.connected = True
        self._managers = config.managers or self._managers

    def on_goodbye(self, goodbye: Goodbye) -> None:
        self._leader = goodbye.leader

    async def connect(self) -> Stream[FromManager, FromAgent]:
        self.connected = False
        first, self._leader = self._leader, ""
        others = random.sample(self._managers, len(self._managers))
        for address in filter(None, (first, *others)):
            with contextlib.suppress(Unavailable):
                return await open_node_stream(address, self._material)
        raise Unavailable("crowd.no_manager", "cannot connect to any manager")


async def join_cluster(token: JoinToken, address: str, name: str) -> SimulatedNode:
    """Join the cluster with the given hostname, retrying temporary errors."""
    key = NodeKey.create()
    request = JoinRequest(
        secret=token.secret, request=key.request(), hostname=name, address="10.0.0.0:2377", version=__version__
    )
    while True:
        try:
            response = await join(address, token, request)
            break
        except StackdError as error:
            if error.retry.value == "never":
                raise
            await asyncio.sleep(0.2)
    return SimulatedNode(
        NodeId(response.node_id), TlsMaterial(response.certificate, key.pem(), response.roots), response.managers
    )


async def run_agent(member: SimulatedNode, host: FakeHost) -> None:
    clock = SystemClock()
    await Agent(
        member.node_id,
        FakeExecutor(host, clock),
        member.connect,
        host.states,
        clock,
        random.Random(member.node_id),
        membership=MembershipHooks(certificate=member.certificate, on_config=member.apply_config, on_goodbye=member.on_goodbye),
    ).run()


async def report_connected(members: list[SimulatedNode]) -> None:
    reported = -1
    while True:
        connected = sum(member.connected for member in members)
        if connected != reported:
            print(json.dumps({"at": time.monotonic(), "welcomed": connected}), flush=True)
            reported = connected
        await asyncio.sleep(POLL_INTERVAL_SECONDS)


async def run_agents(token: JoinToken, address: str, name: str, number: int) -> None:
    members: list[SimulatedNode] = []
    join_limit = asyncio.Semaphore(MAX_CONCURRENT_JOINS)

    async def begin(host: FakeHost) -> None:
        async with join_limit:
            members.append(await join_cluster(token, address, host.hostname))
        await run_agent(members[-1], host)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(report_connected(members))]
        tasks += [
            group.create_task(begin(FakeHost(f"{name}{index}", random.Random(f"{name}{index}")))) for index in range(number)
        ]
        await asyncio.to_thread(sys.stdin.read)
        for task in tasks:
            task.cancel()


def main() -> None:
    token, address, name, number = sys.argv[1:]
    logging.basicConfig(level=logging.WARNING)
    asyncio.run(run_agents(JoinToken.parse(token), address, name, int(number)))


if __name__ == "__main__":
    main()
