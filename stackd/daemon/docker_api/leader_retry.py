"""Retrying of Docker API calls during a leader election, because Docker clients don't retry by themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.rpc.method import A, Caller, Q, Unary
from stackd.api.rpc.router import Calls
from stackd.base.errors import Unavailable

ELECTION_SECONDS = 20.0
"""Time limit for retries. An election takes less than this if the managers have a quorum."""

_LOOK_SECONDS = 0.2

_NOBODY_ASKED = ("manager.no_leader", "daemon.changing")
"""Error codes which mean that the call was never executed, so it is safe to retry."""


async def call_leader(
    calls: Callable[[], Calls], method: Unary[Q, A], request: Q, caller: Caller, *, changes: bool = True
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
            is_open = error.code in _NOBODY_ASKED or (error.code == "manager.leader_lost" and not changes)
            if not is_open or loop.time() > deadline:
                raise
        await asyncio.sleep(_LOOK_SECONDS)
