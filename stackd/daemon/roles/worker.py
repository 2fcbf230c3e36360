"""The worker role, in which the agent connects to the leader. A worker with a manager certificate prepares to become a
manager.
"""

from __future__ import annotations

import asyncio
import logging

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.cluster import BECOME_MANAGER, BecomeManagerRequest
from stackd.api.rpc.router import RpcRouter
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import StackdError
from stackd.daemon.roles.base import WORKER
from stackd.daemon.roles.listen_addresses import check_free
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.values import Role
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

PROMOTION = "its promotion to manager"
"""The status text of a worker that has a manager's certificate and is waiting to become one."""

RETRY_FIRST_SECONDS = 0.25
RETRY_MAX_SECONDS = 10.0
"""Limit of the backoff between attempts to become a manager. An election or another membership change may be in progress."""


class WorkerRole:
    """The worker role. It ends when the node has been promoted and has everything that it needs to start as a manager."""

    state = WORKER

    def __init__(self, data_dir: DataDir, manager_client: ManagerClient, calls: RpcRouter) -> None:
        self._data_dir = data_dir
        self._manager_client = manager_client
        self.calls = calls
        self.unlock_key = ""
        """The key that unlocks the managers' keys at startup, received when this worker is promoted, or "" if autolock is
        off.
        """
        self.promotion_error = ""
        """The error of the last attempt to become a manager, or ""."""
        self._renewed = asyncio.Event()

    @property
    def message(self) -> str:
        if not self._is_promoted():
            return ""
        return f"{PROMOTION}: {self.promotion_error}" if self.promotion_error else PROMOTION

    async def connect(self) -> Stream[FromManager, FromAgent]:
        return await self._manager_client.stream()

    def certificate_renewed(self) -> None:
        """Notify the worker that its certificate was renewed. If the new one has the manager role, the promotion can begin."""
        self._renewed.set()

    async def wait_ended(self) -> None:
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS)
        while True:
            while not self._is_promoted():
                self._renewed.clear()
                await self._renewed.wait()
            try:
                await self._prepare()
                return
            except StackdError as error:
                self.promotion_error = error.message
                log.warning("failed to become a manager, retrying: code=%s reason=%s", error.code, error.message)
            await asyncio.sleep(backoff.next_delay())

    def _is_promoted(self) -> bool:
        credentials = self._data_dir.credentials
        return credentials is not None and credentials.presented.node.role is Role.MANAGER

    async def _prepare(self) -> None:
        """Prepare a promoted worker to restart as a manager: have the leader add it to Raft, and store the cluster's encryption
        key. Raises StackdError if a manager couldn't start here, for example because its ports are in use or its disk is full.
        """
        check_free(ManagerAddress.parse(self._data_dir.identity.listen))
        request = BecomeManagerRequest(address=self._data_dir.identity.advertise)
        response = await self._manager_client.call(BECOME_MANAGER, request)
        self.unlock_key = response.unlock_key
        self._data_dir.become_manager(response.cluster_key, response.unlock_key, response.membership)
