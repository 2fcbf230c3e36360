"""Calls of Docker's clients while the managers elect a leader: they wait for it, since these clients don't try again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.rpc.method import A, Caller, Q, Unary
from stackd.api.rpc.router import Calls
from stackd.base.errors import Unavailable

ELECTION_SECONDS = 20.0
"""Longer than an election takes while a majority is there."""

_LOOK_SECONDS = 0.2

_NOBODY_ASKED = ("manager.no_leader", "daemon.changing")
"""Nothing has been done, so it can be asked for again."""


async def call_leader(
    calls: Callable[[], Calls], method: Unary[Q, A], request: Q, caller: Caller, *, changes: bool = True
) -> A:
    """The leader's answer. What `changes` something isn't tried again if it may have been done. Raises StackdError."""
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
