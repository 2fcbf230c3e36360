"""Handlers of the Node service, `stackd.v1.Node`, which acts on the local daemon.

Each command updates the data directory, tells the supervisor to start the resulting role, and responds once the node has that
role. Commands run one at a time. A manager's code is imported where it is used, so that workers don't load it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from stackd.api.node import (
    ATTACH,
    DETACH,
    INIT_CLUSTER,
    JOIN_CLUSTER,
    LEAVE_CLUSTER,
    LOCAL_NODE,
    PLAN_LEAVE_CLUSTER,
    RELEASE,
    TAKE_IN_PLACE,
    UNLOCK,
    AttachRequest,
    InitRequest,
    InPlaceRequest,
    InPlaceView,
    JoinClusterRequest,
    LeaveClusterRequest,
    LocalNodeView,
    ReleaseRequest,
    ReleaseView,
    UnlockRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import AttachmentView, ProblemView, rfc3339
from stackd.api.views.volumes import LeavePlan
from stackd.base.errors import Refused, StackdError
from stackd.daemon.local_api.adoption import plan_adoption, release
from stackd.daemon.local_api.cluster_init import init_cluster
from stackd.daemon.local_api.cluster_join import join_cluster
from stackd.daemon.local_api.cluster_leave import leave_cluster, plan_leave
from stackd.daemon.local_api.role_change import switch_role
from stackd.daemon.roles import base
from stackd.daemon.roles.attached_containers import attach, detach
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.manager.core.local_problems import clear_text_problem, local_problems


class NodeHandlers:
    """RPC handlers for commands that act on this daemon, such as creating, joining or leaving a cluster and unlocking a
    manager.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._data_dir = supervisor.data_dir
        self._command_lock = asyncio.Lock()
        self._progress = ""
        """Progress message of the running node command, such as `cluster join` or `cluster leave`."""

    @handles(LOCAL_NODE)
    async def info(self, request: Empty, caller: Caller) -> LocalNodeView:
        identity, role = self._data_dir.saved_identity, self._supervisor.current_role
        credentials = self._data_dir.credentials
        state = role.state if role is not None else str(self._data_dir.mode)
        belongs = identity is not None and state != base.IDLE
        return LocalNodeView(
            node_id=identity.node_id if identity and belongs else "",
            cluster=identity.cluster_id if identity and belongs else "",
            state=state,
            executor=identity.executor if identity else "",
            advertise=identity.advertise if identity else "",
            managers=identity.managers if identity else (),
            certificate_until=rfc3339(credentials.presented.not_after) if credentials else None,
            message=await self._waiting_for(role) if role is not None else "its role change to finish",
            doing=self._progress,
            problems=self._problems(),
        )

    def _problems(self) -> tuple[ProblemView, ...]:
        if (description := self._supervisor.runtime.description) is None:
            return ()
        problems = tuple(local_problems(description))
        if self._supervisor.runtime.warns_of_clear_text:
            return (*problems, clear_text_problem())
        return problems

    async def _waiting_for(self, role: base.Role) -> str:
        """Describe what keeps this node from working normally, for its status output, or return "". A missing Raft leader takes
        precedence, because it causes all other problems.
        """
        membership = self._supervisor.runtime.membership
        if membership is not None and membership.manager_client.is_removed:
            return "a cluster to join: the managers report that this node was removed"
        if wrong_clock := self._supervisor.runtime.clock_check.message:
            return wrong_clock
        if is_manager(role) and not role.manager.managers.leader:
            from stackd.manager.cluster.role_manager import status_of

            with contextlib.suppress(StackdError):  # the Raft member is shutting down
                members = await role.member.members()
                missed = ", ".join(status_of(member).address for member in members if not member.is_connected)
                reached = sum(member.is_connected for member in members)
                which = f", but not {missed}" if missed else ""
                return f"a leader: it can reach {reached} of {len(members)} managers, including itself{which}"
        return role.message or self._supervisor.runtime.agent_message

    @handles(INIT_CLUSTER)
    async def init(self, request: InitRequest, caller: Caller) -> LocalNodeView:
        async with self._command_lock:
            await init_cluster(self._supervisor, request, caller)
        return await self.info(Empty(), caller)

    @handles(JOIN_CLUSTER)
    async def join(self, request: JoinClusterRequest, caller: Caller) -> LocalNodeView:
        async with self._command():
            await join_cluster(self._supervisor, request, self._report)
        return await self.info(Empty(), caller)

    @handles(PLAN_LEAVE_CLUSTER)
    async def plan_leave(self, request: LeaveClusterRequest, caller: Caller) -> LeavePlan:
        return await plan_leave(self._supervisor, request)

    @handles(LEAVE_CLUSTER)
    async def leave(self, request: LeaveClusterRequest, caller: Caller) -> LocalNodeView:
        async with self._command():
            await leave_cluster(self._supervisor, request, self._report)
        return await self.info(Empty(), caller)

    @handles(TAKE_IN_PLACE)
    async def take_in_place(self, request: InPlaceRequest, caller: Caller) -> InPlaceView:
        """Preview or allow the takeover of existing Compose containers (`apply --in-place`). Raises
        Refused("daemon.in_place").
        """
        return await plan_adoption(self._supervisor.runtime.executor, request)

    @handles(RELEASE)
    async def release(self, request: ReleaseRequest, caller: Caller) -> ReleaseView:
        """Hand the containers that stackd took over for a stack back to Docker Compose (`stackd stack hand-back`). Raises
        Refused("daemon.in_place").
        """
        return await release(self._supervisor.runtime.executor, request)

    @handles(ATTACH)
    async def attach(self, request: AttachRequest, caller: Caller) -> AttachmentView:
        """Attach a container to a cluster network. Raises Refused or NotFound."""
        return await attach(self._supervisor, request, caller)

    @handles(DETACH)
    async def detach(self, request: AttachRequest, caller: Caller) -> Empty:
        return await detach(self._supervisor, request, caller)

    @handles(UNLOCK)
    async def unlock(self, request: UnlockRequest, caller: Caller) -> LocalNodeView:
        """Unlock an autolocked manager. Raises Refused("daemon.not_locked"), or the error for a wrong key."""
        async with self._command_lock:
            if self._supervisor.role.state != base.LOCKED:
                raise Refused("daemon.not_locked", "this node is not locked")
            self._data_dir.open_keys(request.key)
            self._supervisor.unlock_key = request.key
            await switch_role(self._supervisor, lambda: True)
        return await self.info(Empty(), caller)

    @contextlib.asynccontextmanager
    async def _command(self) -> AsyncIterator[None]:
        """Hold the lock that serializes node commands such as init, join and leave, and clear the progress message
        afterwards.
        """
        async with self._command_lock:
            try:
                yield
            finally:
                self._progress = ""

    def _report(self, progress: str) -> None:
        self._progress = progress
