"""Retrying of Docker API calls during a leader election, because Docker clients don't retry by themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.rpc.method import Caller, Unary
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Unavailable

ELECTION_SECONDS = 20.0
"""Time limit for retries. An election takes less than this if the managers have a quorum."""

_RETRY_SECONDS = 0.2

_RETRYABLE_CODES = ("manager.no_leader", "daemon.changing")
"""Error codes which mean that the call was never executed, so it is safe to retry."""


async def call_leader[Q, A](
    calls: Callable[[], RpcRouter], method: Unary[Q, A], request: Q, caller: Caller, *, changes: bool = True
) -> A:
    """Call the leader, retrying during an election. A call that `changes` state isn't retried if it may have been executed.
    Raises StackdError.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + ELECTION_SECONDS
    while True:
        try:
            return await calls().call(method, request, caller)
        except Unavailable as error:
            can_retry = error.code in _RETRYABLE_CODES or (error.code == "manager.leader_lost" and not changes)
            if not can_retry or loop.time() > deadline:
                raise
        await asyncio.sleep(_RETRY_SECONDS)
