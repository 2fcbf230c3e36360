"""The cluster's plan for each dashboard action. An action that names a plan's digest runs only while that is still its plan."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

import msgspec

from stackd.api.control.plans import (
    PLAN_AVAILABILITY,
    PLAN_SERVICE_COMMAND,
    PLAN_SOURCE,
    CommandPlan,
    PlanAvailabilityRequest,
    PlanServiceCommandRequest,
    PlanSourceRequest,
    ServiceCommand,
)
from stackd.api.control.revisions import PREVIEW_ROLLBACK, RollbackPreview, RollbackRevisionRequest
from stackd.engine.state.values import Availability
from stackd.web.actions import ActionParams
from stackd.web.cluster_client import ClusterClient

_SIGNS = {"create": "+", "remove": "-"}


async def plan_action(cluster: ClusterClient, action: str, params: ActionParams) -> CommandPlan:
    """Ask the cluster what one of `ACTIONS` would do. Raises StackdError."""
    match action:
        case "approve":
            plan = await cluster.call(PLAN_SOURCE, PlanSourceRequest(source=params.source, commit=params.commit))
            about = (f"{plan.commit.subject} ({plan.commit.author})", "") if plan.commit and plan.commit.subject else ()
            return CommandPlan(lines=(*about, *plan.outline), digest=plan.digest or _digest(plan.refused))
        case "sync" | "prune" | "follow":
            asked = PlanSourceRequest(source=params.source, approve_prune=action == "prune", resumes=action == "follow")
            plan = await cluster.call(PLAN_SOURCE, asked)
            return CommandPlan(lines=plan.outline, digest=_digest(plan.digest, plan.refused, len(plan.deferred)))
        case "revision":
            preview = await cluster.call(
                PREVIEW_ROLLBACK, RollbackRevisionRequest(revision=params.commit, source=params.source)
            )
            lines = tuple(_rollback_lines(preview))
            return CommandPlan(lines=lines, digest=f"{preview.latest}:{_digest(lines)}")
        case "drain" | "activate":
            availability = Availability.DRAIN if action == "drain" else Availability.ACTIVE
            return await cluster.call(PLAN_AVAILABILITY, PlanAvailabilityRequest(node=params.node, availability=availability))
        case "stop" | "start" if params.stack:
            command = PlanServiceCommandRequest(name="", stack=params.stack, command=ServiceCommand(action))
            return await cluster.call(PLAN_SERVICE_COMMAND, command)
        case _:
            command = PlanServiceCommandRequest(name=params.service, command=ServiceCommand(action), replicas=params.value)
            return await cluster.call(PLAN_SERVICE_COMMAND, command)


def _rollback_lines(preview: RollbackPreview) -> Iterator[str]:
    target = preview.target
    yield f"source {target.source}" if target.source else f"applied by hand: {', '.join(target.stacks)}"
    yield from (f"undoes {one.commit[:8]} {one.subject}" for one in preview.skipped)
    for one in preview.changes:
        values = f": {one.before} -> {one.after}" if one.before or one.after else ""
        yield f"{_SIGNS.get(one.action, '~')} {one.service} {one.field}{values}".rstrip()
    if not preview.changes:
        yield "No running service changes."
    yield from (f"warning: {one}" for one in preview.warnings)


def _digest(*effect: object) -> str:
    return hashlib.sha256(msgspec.json.encode(effect)).hexdigest()
