"""The `Role` interface used by the supervisor and the local API, and the parts shared by non-manager roles.

An idle node is in no cluster, a locked node is a manager that is waiting for its unlock key, and a worker runs the tasks that a
manager assigns. An excluded node was a manager until the cluster was recovered without it.
In these roles the local API handles only calls about this machine, and rejects the rest with a hint.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.control.service import DOWN, VERSION, DownProgress, DownRequest, VersionResponse
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter, handles
from stackd.api.rpc.stream import Stream
from stackd.base.errors import Refused, Unavailable
from stackd.daemon.roles.manager_client import ManagerClient

IDLE = "idle"
LOCKED = "locked"
EXCLUDED = "excluded"
ALONE = "alone"
WORKER = "worker"
MANAGER = "manager"


class Role(Protocol):
    """The interface of the mode in which the daemon currently runs: manager, worker, locked manager, or in no cluster."""

    @property
    def state(self) -> str:
        """Return the name of the node's role: IDLE (in no cluster), LOCKED (waiting for its unlock key), ALONE (a single-node
        cluster), WORKER, MANAGER or EXCLUDED (a manager from before a recovery).
        """
        ...

    @property
    def calls(self) -> RpcRouter:
        """Return the router for cluster management RPCs. If the node isn't a manager, it rejects most of them."""
        ...

    @property
    def message(self) -> str:
        """Return a description of what the node is waiting for, or "" if it isn't waiting."""
        ...

    async def connect(self) -> Stream[FromManager, FromAgent]:
        """Open the stream over which this node's agent receives tasks from the leader's dispatcher. Raises StackdError."""
        ...

    async def wait_ended(self) -> None:
        """Wait until the node's role ends by itself, for example on promotion or demotion. Raises StackdError if the daemon
        can't continue.
        """
        ...


class NonManagerHandlers:
    """The RPC handlers of a node that isn't a manager, which can only report its version and stop its daemon. Other requests
    are rejected with the error `why`.
    """

    def __init__(self, why: Refused, version: VersionResponse, stop: Callable[[], Awaitable[None]]) -> None:
        self._why = why
        self._version = version
        self._stop = stop

    @handles(VERSION)
    async def version(self, _request: Empty, _caller: Caller) -> VersionResponse:
        return self._version

    @handles(DOWN)
    async def down(self, request: DownRequest, _caller: Caller) -> AsyncIterator[DownProgress]:
        """Stop the daemon. A request to remove tasks is rejected, because only a manager can do that."""
        if request.remove and self._why is NO_CLUSTER:
            hint = "there are no stacks to remove; if the daemon is running, stop it with `stackd down --keep-tasks`"
            raise Refused(NO_CLUSTER.code, NO_CLUSTER.message, hint=hint)
        if request.remove:
            raise self._why.with_traceback(None)
        yield DownProgress(remaining=0, done=True)
        await self._stop()


NO_CLUSTER = Refused(
    "daemon.no_cluster",
    "this node is not in a cluster",
    hint="run `stackd cluster init` to create a cluster, or `stackd cluster join` to join one",
)
NOT_A_MANAGER = Refused(
    "daemon.not_a_manager",
    "this node is a worker and cannot handle cluster commands",
    hint="run the command on a manager, or use --context with a context from `stackd user add`",
)
REMOVED = Refused(
    "daemon.removed",
    "the managers report that this node was removed from the cluster",
    hint="run `stackd cluster leave --force` to discard the old cluster, then `stackd cluster join` to join again",
)
IS_LOCKED = Refused("daemon.locked", "this manager is locked", hint="run `stackd cluster unlock`")


def excluded_error(node_id: str, survivor: str) -> Refused:
    """Return the error of a former manager, after the manager at the address `survivor` has continued without it."""
    return Refused(
        "daemon.excluded",
        f"this node is no longer a manager, because the manager at {survivor} has continued the cluster without it",
        hint=f"to make it a worker, run `stackd node demote {node_id}` on that manager; if the node was removed there, "
        "run `stackd cluster leave --force` here, and join again",
    )


class WaitingRole:
    """The daemon's mode while the node is in no cluster, or is a locked or excluded manager. It lasts until a user runs a
    command such as init, join, unlock or demote. The agent of such a manager keeps running tasks.
    """

    def __init__(self, state: str, why: Refused, calls: RpcRouter, manager_client: ManagerClient | None = None) -> None:
        self.state = state
        self.calls = calls
        self.message = f"{why.message}: {why.hint}"
        self._why = why
        self._manager_client = manager_client

    async def connect(self) -> Stream[FromManager, FromAgent]:
        if self._manager_client is None:
            raise Unavailable(self._why.code, self._why.message)
        return await self._manager_client.stream()

    async def wait_ended(self) -> None:
        await asyncio.Event().wait()
