"""Steps shared by the commands that change a node's role."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from stackd.base.errors import Refused
from stackd.daemon.roles.supervisor import Supervisor

log = logging.getLogger(__name__)

READY_TIMEOUT_SECONDS = 20.0
"""Timeout for the node to become ready in its new role. The role change continues after the timeout."""

_POLL_INTERVAL_SECONDS = 0.02


async def switch_role(supervisor: Supervisor, settled: Callable[[], bool]) -> None:
    """Make the daemon switch to the role (such as manager or worker) that its files on disk now specify, and wait until
    that role has started. Then wait, up to a timeout, until `settled()` is true. Raises the error if the role can't start.
    """
    changes = supervisor.changes
    supervisor.switch_role()
    await supervisor.wait_past(changes)
    try:
        async with asyncio.timeout(READY_TIMEOUT_SECONDS):
            while not settled():
                supervisor.check()
                await asyncio.sleep(_POLL_INTERVAL_SECONDS)
    except TimeoutError:
        log.warning("timed out waiting for the node to become ready: seconds=%s", READY_TIMEOUT_SECONDS)


def requested_addresses(supervisor: Supervisor, listen: str, advertise: str) -> tuple[str, str]:
    """Return the command's listen and advertise addresses, defaulting to the daemon's options."""
    return listen or supervisor.options.listen, advertise or supervisor.options.advertise


def in_cluster(hint: str) -> Refused:
    return Refused("daemon.in_cluster", "this node is already in a cluster", hint=hint)
