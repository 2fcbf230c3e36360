"""The node's own look at what a task asks of it: only here templates are filled in and symbolic links lead somewhere.

Admission has refused what it could see (`engine.admit.policy`); the assignment carries the list that it went by.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.base.errors import TaskFault
from stackd.engine.state.policy import HOST, Wish, lies_in, refused, wishes_of


async def check_host(context: TaskContext, hidden: Path) -> None:
    """Raise TaskFault if an expanded task asks for more than it may have. `hidden` is the daemon's data directory: whoever has
    that has the cluster, so no path in a list covers it, nor what it lies in."""
    if HOST not in context.assignment.allowed:
        await asyncio.to_thread(_check, context, hidden)  # a network's file system may take its time, or for ever


def _check(context: TaskContext, hidden: Path) -> None:
    folders = [os.path.realpath(entry) for entry in _outermost(context.assignment.allowed)]
    data = os.path.realpath(hidden)
    for wish in wishes_of(context.spec):
        real = os.path.realpath(wish.path) if wish.path else ""
        if ".." in wish.path.split("/") or refused([wish._replace(path=real)], folders):
            raise _forbidden(wish, real)
        if lies_in(real, data) or lies_in(data, real):
            raise _forbidden(wish, real, f", and stackd keeps its own data in {data}")


def _outermost(allowed: tuple[str, ...]) -> list[str]:
    """The entries that lie in no other: within an allowed folder a task may have put a link in their place."""
    paths = [entry for entry in allowed if entry.startswith("/")]
    return [path for path in paths if not any(path != other and lies_in(path, other) for other in paths)]


def _forbidden(wish: Wish, real: str, why: str = "") -> TaskFault:
    leads = f", which leads to {real}" if real != wish.path else ""
    message = f"the service {wish.what}{leads}{why}: whoever deployed it may not use that"
    return TaskFault("agent.policy", message, hint="an admin can deploy it; `stackd cluster info` says what others may use")
