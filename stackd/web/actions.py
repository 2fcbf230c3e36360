"""The actions available in the dashboard. The leader plans each one, and runs it only as planned."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.api.control.actions import PLAN_ACTION, RUN_ACTION, Action, ActionRequest
from stackd.api.control.plans import PLAN_SOURCE, CommandPlan, PlanSourceRequest
from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest
from stackd.api.rpc.method import Unary
from stackd.base.errors import Refused, StackdError
from stackd.web.cluster_client import ClusterClient


class ActionParams(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments that the browser sends with a web dashboard action, such as scaling a service or draining a node: the
    service, stack, git source, commit or node to act on, and in `value` the replica count for scaling.
    """

    service: str = ""
    stack: str = ""
    source: str = ""
    commit: str = ""
    node: str = ""
    value: int = 0
    plan: str = ""
    """The digest of the plan that the user has seen."""
    origin: str = ""
    """The `origin` of the dialog's first plan."""

    @property
    def stacks(self) -> tuple[str, ...]:
        return (self.stack,) if self.stack else ()


class ApprovalPlan(CommandPlan, frozen=True, kw_only=True):
    """The plan of `commit`, which is newer than the requested one if the source has moved on."""

    commit: str


_APPROVALS = ("approve", "hasten")
"""The actions that stand for `stackd approve`, without and with `--now`."""

ACTIONS = frozenset({*_APPROVALS, *Action})


async def plan_action(cluster: ClusterClient, action: str, params: ActionParams) -> CommandPlan:
    """Ask the cluster what one of `ACTIONS` would do. Raises StackdError, also if the action would be refused."""
    if action not in _APPROVALS:
        return await cluster.call(PLAN_ACTION, _request(action, params))
    try:
        return await _plan_approval(cluster, action, params, params.commit)
    except StackdError as error:
        if error.code != "source.stale":
            raise
    # Only a commit that the source has polled can be approved.
    status = await cluster.call(SYNC, SyncRequest(source=params.source, only_news=True))
    awaited = next((source.awaits for source in status.sources if source.name == params.source), "")
    if not awaited:
        raise Refused("source.stale", f"source {params.source} has moved to another commit, which needs no approval")
    return await _plan_approval(cluster, action, params, awaited)


async def _plan_approval(cluster: ClusterClient, action: str, params: ActionParams, commit: str) -> ApprovalPlan:
    request = PlanSourceRequest(
        source=params.source, commit=commit, stacks=params.stacks, approves=True, at_once=action == "hasten"
    )
    plan = await cluster.call(PLAN_SOURCE, request)
    if plan.refused:
        raise Refused("plan.refused", plan.refused, hint=plan.refused_hint or None)
    about = (f"{plan.commit.subject} ({plan.commit.author})", "") if plan.commit and plan.commit.subject else ()
    return ApprovalPlan(lines=(*about, *(plan.outline or ("No changes.",))), digest=plan.digest, commit=commit)


def action_call(action: str, params: ActionParams) -> tuple[Unary[Any, Any], Any]:
    """Return the method and the request that run an action. The CLI's call for an approval takes a plan itself."""
    if action in _APPROVALS:
        return APPROVE_SOURCE, ApproveSourceRequest(
            name=params.source, commit=params.commit, at_once=action == "hasten", plan=params.plan, stacks=params.stacks
        )
    return RUN_ACTION, _request(action, params)


def _request(action: str, params: ActionParams) -> ActionRequest:
    return ActionRequest(
        action=Action(action),
        service=params.service,
        stack=params.stack,
        source=params.source,
        revision=params.commit,
        node=params.node,
        replicas=params.value,
        plan=params.plan,
        origin=params.origin,
    )
