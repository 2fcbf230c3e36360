"""Carries out `stackd cluster leave`, and reports each step for the waiting command."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.cluster import LEAVE, LeaveRequest
from stackd.api.node import LeaveClusterRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.daemon.roles import base
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.state.values import Principal, PrincipalKind

REMOVAL_TIMEOUT_SECONDS = 50.0
"""Timeout for a leaving manager to be removed from Raft. A leader has to transfer leadership first."""


async def leave_cluster(supervisor: Supervisor, request: LeaveClusterRequest, report: Callable[[str], None]) -> None:
    """Leave the cluster. Raises Refused("daemon.no_cluster"). Without `force`, also raises the cluster's refusal, or
    Unavailable if no manager is reachable.
    """
    role = supervisor.role
    if role.state == base.IDLE:
        raise base.NO_CLUSTER.with_traceback(None)
    if not request.force:
        report("asking the managers to remove this node")
        await _request_leave(supervisor, role)
    report("stopping its tasks")
    changes = supervisor.changes
    supervisor.leave_cluster()
    await supervisor.wait_past(changes)


async def _request_leave(supervisor: Supervisor, role: base.Role) -> None:
    """Ask the cluster to remove this node. Raises the cluster's refusal, or Unavailable."""
    membership = supervisor.runtime.membership
    if membership is None:
        raise Refused(
            "node.demote.last",
            "this is the only node in the cluster",
            hint="run `stackd down` to shut the cluster down, or use --force to discard it and all its state",
        )
    changes = supervisor.changes
    if is_manager(role) and role.manager.managers.is_leader:
        me = Caller(principal=Principal(kind=PrincipalKind.NODE, name=supervisor.data_dir.identity.node_id))
        await role.manager.cluster.leave(LeaveRequest(), me)
    else:
        try:
            await membership.manager_client.call(LEAVE, LeaveRequest())
        except StackdError as error:
            error.hint = error.hint or "run `stackd cluster leave --force` to leave without contacting the managers"
            raise
    if is_manager(role):
        await _wait_until_removed(supervisor, changes)


async def _wait_until_removed(supervisor: Supervisor, changes: int) -> None:
    try:
        async with asyncio.timeout(REMOVAL_TIMEOUT_SECONDS):
            await supervisor.wait_past(changes)
    except TimeoutError:
        hint = "try again, or use --force to leave without waiting"
        raise Unavailable("daemon.leave.slow", "the other managers have not removed this manager yet", hint=hint) from None
