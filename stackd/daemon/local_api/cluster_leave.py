"""Carries out `stackd cluster leave`, and reports each step for the waiting command."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from stackd.api.cluster import LEAVE, PLAN_LEAVE, REPORT_FORCED_LEAVE, LeaveRequest, PlanLeaveRequest
from stackd.api.node import LeaveClusterRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.views.volumes import LeavePlan
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.daemon.roles import base
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.state.values import Principal, PrincipalKind

log = logging.getLogger(__name__)

REMOVAL_TIMEOUT_SECONDS = 50.0
"""Timeout for a leaving manager to be removed from Raft. A leader has to transfer leadership first."""

PLAN_TIMEOUT_SECONDS = 15.0
"""Timeout for the managers to say which data this node has. It outlasts an election."""

FORCED_TIMEOUT_SECONDS = 3.0
"""Timeout for each call of a forced leave, which goes on without an answer."""


async def plan_leave(supervisor: Supervisor, request: LeaveClusterRequest) -> LeavePlan:
    """Ask the managers which data in use only this node has. Raises Unavailable("daemon.leave.unchecked")."""
    role, membership = supervisor.role, supervisor.runtime.membership
    if role.state == base.IDLE or membership is None:  # the leave is refused, or ends the cluster
        return LeavePlan()
    question = PlanLeaveRequest(force=request.force)
    try:
        async with asyncio.timeout(FORCED_TIMEOUT_SECONDS if request.force else PLAN_TIMEOUT_SECONDS):
            if is_manager(role) and role.manager.managers.is_leader:
                return await role.manager.cluster.plan_leave(question, _own_caller(supervisor))
            return await membership.manager_client.call(PLAN_LEAVE, question)
    except (StackdError, TimeoutError) as error:
        raise Unavailable("daemon.leave.unchecked", "no manager has said which data this node has") from error


async def leave_cluster(supervisor: Supervisor, request: LeaveClusterRequest, report: Callable[[str], None]) -> None:
    """Leave the cluster. Raises Refused("daemon.no_cluster"). Without `force`, also raises the cluster's refusal, or
    Unavailable if no manager is reachable.
    """
    role = supervisor.role
    if role.state == base.IDLE:
        raise base.NO_CLUSTER.with_traceback(None)
    if request.force:
        await _report_forced_leave(supervisor, role)
    else:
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
        await role.manager.cluster.leave(LeaveRequest(), _own_caller(supervisor))
    else:
        try:
            await membership.manager_client.call(LEAVE, LeaveRequest())
        except StackdError as error:
            error.hint = error.hint or "run `stackd cluster leave --force` to leave without contacting the managers"
            raise
    if is_manager(role):
        await _wait_until_removed(supervisor, changes)


async def _report_forced_leave(supervisor: Supervisor, role: base.Role) -> None:
    """Tell the managers, if one answers at once, that this node's data isn't lost."""
    membership = supervisor.runtime.membership
    if membership is None or membership.manager_client.is_refused:  # a clone must not speak for the original
        return
    try:
        async with asyncio.timeout(FORCED_TIMEOUT_SECONDS):
            if is_manager(role) and role.manager.managers.is_leader:
                await role.manager.cluster.report_forced_leave(Empty(), _own_caller(supervisor))
            else:
                await membership.manager_client.call(REPORT_FORCED_LEAVE, Empty())
    except (StackdError, TimeoutError) as error:
        log.warning("leaving without telling the managers: error=%r", error)


def _own_caller(supervisor: Supervisor) -> Caller:
    return Caller(principal=Principal(kind=PrincipalKind.NODE, name=supervisor.data_dir.identity.node_id))


async def _wait_until_removed(supervisor: Supervisor, changes: int) -> None:
    try:
        async with asyncio.timeout(REMOVAL_TIMEOUT_SECONDS):
            await supervisor.wait_past(changes)
    except TimeoutError:
        hint = "try again, or use --force to leave without waiting"
        raise Unavailable("daemon.leave.slow", "the other managers have not removed this manager yet", hint=hint) from None
