"""What a node is at a time, as the supervisor and the local API see it; and the roles in which it decides nothing.

Idle: in no cluster. Locked: a manager that waits for its unlock key. Worker: what it runs, a manager says. In all of these the
local API answers what concerns this machine, and refuses the rest with what to do.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.control.service import DOWN, VERSION, DownProgress, DownRequest, VersionResponse
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import Calls, answers
from stackd.api.rpc.stream import Stream
from stackd.base.errors import Refused, Unavailable
from stackd.daemon.roles.manager_client import Reach

IDLE = "idle"
LOCKED = "locked"
ALONE = "alone"
WORKER = "worker"
MANAGER = "manager"


class Role(Protocol):
    """A role while the node has it."""

    @property
    def state(self) -> str:
        """One of the words above."""
        ...

    @property
    def calls(self) -> Calls:
        """What it answers of Control and Cluster; the rest it refuses."""
        ...

    @property
    def message(self) -> str:
        """What the node waits for, in one sentence; "" for nothing."""
        ...

    async def connect(self) -> Stream[FromManager, FromAgent]:
        """A stream for the node's agent. Raises StackdError."""
        ...

    async def over(self) -> None:
        """Return when the role has ended by itself. Raises StackdError if the daemon can't go on."""
        ...


class Bystander:
    """What a node answers that is no manager: it says who it is, and can be ended. Anything else it refuses with `why`."""

    def __init__(self, why: Refused, version: VersionResponse, stop: Callable[[], Awaitable[None]]) -> None:
        self._why = why
        self._version = version
        self._stop = stop

    @answers(VERSION)
    async def version(self, _request: Empty, _caller: Caller) -> VersionResponse:
        return self._version

    @answers(DOWN)
    async def down(self, request: DownRequest, _caller: Caller) -> AsyncIterator[DownProgress]:
        """End the daemon. What runs is not this node's to remove."""
        if request.remove:
            raise self._why
        yield DownProgress(remaining=0, done=True)
        await self._stop()


NO_CLUSTER = Refused(
    "daemon.no_cluster",
    "this node belongs to no cluster",
    hint="`stackd cluster init` founds one, `stackd cluster join` joins one",
)
NOT_A_MANAGER = Refused(
    "daemon.not_a_manager",
    "this node is a worker: it can't answer for the cluster",
    hint="type it on a manager, or use --context with what `stackd cluster ca user` makes there",
)
REMOVED = Refused(
    "daemon.removed",
    "this node was removed from its cluster, as the managers there say",
    hint="`stackd cluster leave --force` has it forget that cluster, then `stackd cluster join` lets it join anew",
)
IS_LOCKED = Refused("daemon.locked", "this manager is locked", hint="`stackd cluster unlock`")


class Waiting:
    """Idle or locked: it is over when somebody does something about it. A locked manager's agent works on."""

    def __init__(self, state: str, why: Refused, calls: Calls, reach: Reach | None = None) -> None:
        self.state = state
        self.calls = calls
        self.message = f"{why.message}: {why.hint}"
        self._why = why
        self._reach = reach

    async def connect(self) -> Stream[FromManager, FromAgent]:
        if self._reach is None:
            raise Unavailable(self._why.code, self._why.message)
        return await self._reach.stream()

    async def over(self) -> None:
        await asyncio.Event().wait()
