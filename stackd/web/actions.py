"""The actions available in the dashboard. The leader plans each one, and runs it only as planned."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.api.control.actions import PLAN_ACTION, RUN_ACTION, Action, ActionRequest
from stackd.api.control.plans import PLAN_SOURCE, CommandPlan, PlanSourceRequest
from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest
from stackd.api.rpc.method import Unary
from stackd.base.errors import Refused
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


ACTIONS = frozenset({"approve", *Action})


async def plan_action(cluster: ClusterClient, action: str, params: ActionParams) -> CommandPlan:
    """Ask the cluster what one of `ACTIONS` would do. Raises StackdError, also if the action would be refused."""
    if action != "approve":
        return await cluster.call(PLAN_ACTION, _request(action, params))
    plan = await cluster.call(PLAN_SOURCE, PlanSourceRequest(source=params.source, commit=params.commit))
    if plan.refused:
        raise Refused("plan.refused", plan.refused, hint=plan.refused_hint or None)
    about = (f"{plan.commit.subject} ({plan.commit.author})", "") if plan.commit and plan.commit.subject else ()
    return CommandPlan(lines=(*about, *(plan.outline or ("No changes.",))), digest=plan.digest)


def action_call(action: str, params: ActionParams) -> tuple[Unary[Any, Any], Any]:
    """Return the method and the request that run an action. The CLI's call for an approval takes a plan itself."""
    if action == "approve":
        return APPROVE_SOURCE, ApproveSourceRequest(name=params.source, commit=params.commit, plan=params.plan)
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
    )
