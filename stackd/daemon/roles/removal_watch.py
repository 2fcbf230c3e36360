"""Detection of a removal from Raft that this manager missed, because it was stopped or cut off at the time.

A manager normally finds its removal in its Raft log, or gets a worker's certificate. Neither happens if the node was promoted
again before it came back: the leader sends it no entries, and its certificate already has the right role.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from stackd.api.cluster import MembershipRequest, MembershipResponse
from stackd.base.errors import StackdError
from stackd.raft.consensus import Cluster

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 5.0
"""Interval at which a manager without a leader asks whether it was removed. An election takes less time."""


async def wait_removed(consensus: Cluster, ask: Callable[[MembershipRequest], Awaitable[MembershipResponse]]) -> None:
    """Wait until the leader, which `ask` calls, confirms that this manager is no longer a Raft member."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL_SECONDS)
        if consensus.known_leader:
            continue
        try:
            if (await ask(MembershipRequest(epoch=consensus.epoch))).is_removed:
                return
        except StackdError as error:  # usually, the other managers have no leader either
            log.debug("failed to check this manager's membership: code=%s reason=%s", error.code, error.message)
