"""Detection of a removal from Raft that this manager missed, because it was stopped or cut off at the time.

A manager normally finds its removal in its Raft log, or gets a worker's certificate. Neither happens if the node was promoted
again before it came back: the leader sends it no entries, and its certificate already has the right role.

A recovery from a lost quorum leaves no such trace either. Only the manager that has continued knows of it, by its newer epoch.

The question isn't a Raft message, because Raft refuses a removed manager's connection.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from stackd.api.cluster import EpochResponse, MembershipRequest, MembershipResponse
from stackd.base.errors import StackdError
from stackd.manager.core.peers import parse_raft_address
from stackd.raft.consensus import Cluster
from stackd.raft.member import ClusterMember

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 5.0
"""Interval at which a manager without a leader asks whether it was removed. An election takes less time."""

EPOCH_INTERVAL_SECONDS = 1.0
"""Pause before a manager without a leader asks its peers again. It must learn of a recovery before it elects a leader."""

EPOCH_TIMEOUT_SECONDS = 2.0
"""Time for the peers to answer. A starting manager doesn't vote meanwhile, so a dead peer delays an election by this much."""

AskEpoch = Callable[[str], Awaitable[EpochResponse]]
"""Calls `EPOCH` on the manager at an address."""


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


async def wait_excluded(member: ClusterMember, me: str, ask: AskEpoch) -> str:
    """Wait until a peer turns out to have continued the cluster without this manager, and return that peer's address.

    A paused member is resumed after the first round of questions, so that managers which start together elect nobody.
    """
    while True:
        if not member.has_live_leader:
            survivor = await _find_survivor(member, me, ask)
            if survivor and not member.has_live_leader:
                return survivor
        member.resume()
        await asyncio.sleep(EPOCH_INTERVAL_SECONDS)


async def _find_survivor(consensus: Cluster, me: str, ask: AskEpoch) -> str:
    """Return the address of a peer that has a newer epoch, or "" if there is none or this epoch still has a leader."""
    peers = {node: address for node, address in consensus.known_addresses.items() if node != me}
    questions = [asyncio.ensure_future(_ask_peer(node, address, ask)) for node, address in peers.items()]
    survivor = ""
    try:
        for next_answer in asyncio.as_completed(questions):
            address, answer = await next_answer
            if answer is None:
                continue
            if answer.epoch == consensus.epoch and answer.has_leader:
                return ""
            if answer.epoch > consensus.epoch:
                survivor = address
    finally:
        for question in questions:
            question.cancel()
    return survivor


async def _ask_peer(node: str, raft_address: str, ask: AskEpoch) -> tuple[str, EpochResponse | None]:
    """Return a peer's address with its answer, or with None.

    The answer of another node doesn't count. A restored backup has a newer epoch too, and may be only a trial that uses the
    address of a dead manager.
    """
    address = parse_raft_address(raft_address)
    if address is None:
        return "", None
    try:
        answer = await asyncio.wait_for(ask(str(address)), EPOCH_TIMEOUT_SECONDS)
    except (StackdError, TimeoutError) as error:
        log.debug("failed to ask a manager for its epoch: address=%s reason=%s", address, error)
        return "", None
    if answer.node != node:
        return "", None
    return str(address), answer
