"""Simulation that checks that every lasting problem is notified, and that the last message about an ongoing problem is never
"recovered".

A warning is notified only after minutes without a change, which the random histories don't have. So this is a separate
simulation: each round breaks something permanently during random faults, waits, and compares the messages with the status and
the hosts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from stackd.base.time import SECOND, Clock
from stackd.engine.admit.inputs import CreateFile, StageContent, UpdateCluster
from stackd.engine.state.model import Blob
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.values import SYSTEM
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.notify.schedule import FLAPPING_DELAY_NS, WARNING_DELAY_NS
from stackd.manager.notify.sender import NOTIFY_INTERVAL_SECONDS, NotificationSender
from stackd.manager.views import status_view
from stackd.notify.message import Notification
from stackd.spec.stack import ExternalKind, Placement, RestartCondition, StackSpec
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.health import missing_tasks
from tests.support.simulator.stacks import a_service, a_stack

ROUNDS = 2
FAULTS = 3
FAULT_SECONDS = 30.0

NOTICE_SECONDS = max(WARNING_DELAY_NS, FLAPPING_DELAY_NS) / SECOND + 3 * NOTIFY_INTERVAL_SECONDS
"""Time after the last fault within which every problem must be notified, or reported as resolved."""

_IMAGES = ("img:v2", "img:missing", "img:exits-1-after-2s")


class ChatChannel:
    """A simulated notification target, such as a chat channel. `open` has the subjects whose last message was a problem.

    `in_doubt` has those whose message was sent during faults. If a leader crashes before it has recorded a sent message, the
    next leader doesn't know of it, so no recovery message follows if the problem ends before the next leader sees it.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.open: set[str] = set()
        self.in_doubt: set[str] = set()
        self.has_faults = False
        self.problems = 0
        self._cluster = cluster

    def controllers(self, writer: Writer, clock: Clock) -> Sequence[Controller]:
        return (NotificationSender(writer, self._cluster.key, clock, deliver=self._deliver, off_loop=_at_once).controller,)

    async def subscribe(self) -> None:
        key = self._cluster.key
        digest = key.secret_digest(b"chat")
        await self._cluster.submit_all(
            (
                StageContent(blobs=(Blob(digest=digest, data=key.seal_blob(b"chat", digest), sealed=True),)),
                CreateFile(kind=ExternalKind.SECRET, file=FileManifest(name="chat", digest=digest), principal=SYSTEM),
                UpdateCluster(principal=SYSTEM, notify=("chat",)),
            )
        )

    def _deliver(self, _address: str, _source: str, notifications: tuple[Notification, ...]) -> None:
        self.open -= {one.subject.removeprefix("node ") for one in notifications if one.event == "recovered"}
        problems = [one.subject for one in notifications if one.event == "problem"]
        self.open.update(problems)
        self.in_doubt = self.in_doubt.union(problems) if self.has_faults else self.in_doubt.difference(problems)
        self.problems += len(problems)


async def simulate_alerts(seed: int) -> int:
    """Run the notification simulation for `seed`, and return the number of problems that were notified. Raises Violation."""
    cluster = SimulatedCluster(seed, nodes=3, managers=3 if seed % 2 else 1)
    chat, rng = ChatChannel(cluster), cluster.make_rng("alerts")
    for manager in cluster.managers:
        manager.controllers = chat.controllers
    async with cluster.running():
        await chat.subscribe()
        await cluster.deploy(_stack("img:v1"))
        await cluster.wait_converged()
        for _ in range(ROUNDS):
            lost = rng.choice(cluster.nodes)
            await cluster.deploy(_stack(rng.choice(_IMAGES)))
            await _inject_faults(cluster, chat)
            await cluster.kill_agent(lost)
            await _require_notified(cluster, chat)
            cluster.start_agent(lost)
            await _inject_faults(cluster, chat)
            await cluster.deploy(_stack(f"img:fixed-{rng.getrandbits(16)}"))
            await _require_notified(cluster, chat)
    return chat.problems


def _stack(image: str) -> StackSpec:
    pinned = Placement(constraints=("node.hostname == host-1",))
    return a_stack(
        "shop",
        a_service("web", image, replicas=3, placement=Placement(max_per_node=1)),
        a_service("once", image, restart=RestartCondition.NONE),
        a_service("db", placement=pinned),
        a_service("agent", everywhere=True, placement=pinned),
    )


async def _inject_faults(cluster: SimulatedCluster, chat: ChatChannel) -> None:
    injector, chat.has_faults = FaultInjector(cluster), True
    injection = asyncio.ensure_future(injector.inject_many(FAULTS, FAULT_SECONDS))
    await asyncio.sleep(FAULT_SECONDS)
    injector.heal()
    await injection
    chat.has_faults = False


async def _require_notified(cluster: SimulatedCluster, chat: ChatChannel) -> None:
    await asyncio.sleep(NOTICE_SECONDS)
    if findings := list(_differences(cluster, chat)):
        raise Violation(f"seed {cluster.seed}: {'; '.join(findings)}")


def _differences(cluster: SimulatedCluster, chat: ChatChannel) -> Iterator[str]:
    view = cluster.view
    problems = status_view(view, leader="", version="", looks={}, now=cluster.leader.writer.now).problems or ()
    listed = {problem.subject for problem in problems if not problem.expected}
    broken = {node.host.hostname for node in cluster.nodes if node.process is None}
    broken |= {service.name for service in view.services.values() if missing_tasks(view, service)}
    yield from (f"{subject} is broken, but the status lists no problem" for subject in sorted(broken - listed))
    notified_failures = {problem.failure for problem in problems if problem.failure and problem.subject in chat.open}
    notified = chat.open | {problem.subject for problem in problems if problem.failure in notified_failures}
    yield from (f"the problem of {subject} was not notified" for subject in sorted(listed - notified))
    yield from (f"the recovery of {subject} was not notified" for subject in sorted(chat.open - listed - chat.in_doubt))
    chat.in_doubt -= listed  # a problem that has lasted this long has a record


async def _at_once(function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    return function(*arguments, **options)
