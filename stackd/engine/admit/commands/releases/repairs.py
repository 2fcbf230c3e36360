"""Admits a repair, with which a source undoes manual changes (drift) to its stacks.

A repair writes definitions that are already deployed, so it needs no approval, and adds no revision. One that
`self_heal` asks for is noted in the revision that it restores.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.commands.releases.deploy import write_stacks
from stackd.engine.admit.commands.sources.lifecycle import check_not_suspended
from stackd.engine.admit.inputs import Applied, RepairStacks, ReportHealingPlan
from stackd.engine.admit.policy.ports import check_ports
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.healing import describe_plan, drift_digest, find_obstacle
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision
from stackd.engine.state.values import Change
from stackd.engine.state.values.healing import Healing

HEALINGS_KEPT = 10
"""Number of healings that one revision lists. The events have the earlier ones."""


def repair_stacks(draft: Draft, dirty: Dirty, given: RepairStacks) -> Applied:
    """Write stacks of a source's latest revision again. Raises Refusal if the source has a newer revision by now."""
    check_not_suspended(draft.sources.get(given.source))
    latest = latest_revision(draft, given.source)
    if latest is None or latest.id != given.revision:
        message = f"cannot undo the manual changes: source {given.source} was deployed meanwhile"
        raise Refusal("source.changing", message, f"run `stackd sync {given.source}` again")
    if given.heals:
        _check_may_heal(draft, given)
    deployment = write_stacks(draft, dirty, given)
    check_ports(draft, deployment.written)
    dirty.mark(deployment.services)
    if given.heals:
        _record_healing(draft, given, latest, deployment.revision().changes)
    return Applied(changed=bool(deployment.touched), version=draft.next_version, revision=latest.id)


def _check_may_heal(draft: Draft, given: RepairStacks) -> None:
    """Raise Refusal if a user's command has arrived between the decision to heal and its admission."""
    (stack,) = given.stacks
    if drift_digest(draft, stack) != given.heals or find_obstacle(draft, stack):
        raise Refusal("source.changing", f"cannot heal stack {stack.name}: it was changed meanwhile")


def _record_healing(draft: Draft, given: RepairStacks, revision: Revision, changes: tuple[Change, ...]) -> None:
    (stack,) = given.stack_names
    healings = (*revision.healings, Healing(stack=stack, at=draft.now, changes=changes))
    draft.put(replace(revision, healings=healings[-HEALINGS_KEPT:]))
    services = ", ".join(sorted({change.service for change in changes}))
    message = f"self_heal is undoing the changes by hand in {services}"
    draft.event("stack.healing", stack, message, stack=stack, principal=given.principal, revision=revision.id)


def report_healing_plan(draft: Draft, given: ReportHealingPlan) -> Applied:
    """Store and announce what becomes of a stack's changes by hand."""
    stack = draft.stacks.get(given.stack)
    if stack is None or stack.healing == given.plan:
        return Applied(changed=False)
    draft.put(replace(stack, healing=given.plan))
    if given.plan is not None:
        message = f"changes by hand in {', '.join(given.plan.services)}: {describe_plan(given.plan)}"
        draft.event("stack.drifted", stack.name, message, stack=stack.name)
    return Applied(changed=True)
