"""The worker role, in which the agent connects to the leader. A worker with a manager certificate prepares to become a
manager.
"""

from __future__ import annotations

import asyncio
import logging

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.cluster import BECOME_MANAGER, BecomeManagerRequest
from stackd.api.rpc.router import Calls
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import StackdError
from stackd.daemon.roles.base import WORKER
from stackd.daemon.roles.listen_addresses import check_free
from stackd.daemon.roles.manager_client import Reach
from stackd.daemon.state.data_dir import Home
from stackd.engine.state.values import Role
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

RETRY_FIRST_SECONDS = 0.25
RETRY_MOST_SECONDS = 10.0
"""Limit of the backoff between attempts to become a manager. An election or another membership change may be in progress."""


class Worker:
    """The worker role. It ends when the node has been promoted and has everything that it needs to start as a manager."""

    state = WORKER

    def __init__(self, home: Home, reach: Reach, calls: Calls) -> None:
        self._home = home
        self._reach = reach
        self.calls = calls
        self.unlock_key = ""
        """The unlock key received on promotion, or "" if autolock is off."""
        self._trouble = ""
        self._renewed = asyncio.Event()

    @property
    def message(self) -> str:
        if not self._is_promoted():
            return ""
        return f"its promotion to manager: {self._trouble}" if self._trouble else "its promotion to manager"

    async def connect(self) -> Stream[FromManager, FromAgent]:
        return await self._reach.stream()

    def certificate_renewed(self) -> None:
        """Notify the role of a renewed certificate, which may be a manager certificate."""
        self._renewed.set()

    async def over(self) -> None:
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MOST_SECONDS)
        while True:
            while not self._is_promoted():
                self._renewed.clear()
                await self._renewed.wait()
            try:
                await self._prepare()
                return
            except StackdError as error:
                self._trouble = error.message
                log.warning("failed to become a manager, retrying: code=%s reason=%s", error.code, error.message)
            await asyncio.sleep(backoff.next_delay())

    def _is_promoted(self) -> bool:
        credentials = self._home.credentials
        return credentials is not None and credentials.presented.node.role is Role.MANAGER

    async def _prepare(self) -> None:
        """Register this node as a Raft member before it starts as one, and store the cluster key. Also raises any error that
        would stop a manager from starting here.
        """
        check_free(ManagerAddress.parse(self._home.identity.listen))
        request = BecomeManagerRequest(address=self._home.identity.advertise)
        answer = await self._reach.ask(BECOME_MANAGER, request)
        self.unlock_key = answer.unlock_key
        self._home.become_manager(answer.cluster_key, answer.unlock_key, answer.membership)
