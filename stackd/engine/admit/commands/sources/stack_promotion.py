"""Admission of the approvals, promotions and hotfixes of single stacks (`promote: stack`, design/sources)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.inputs import ApproveSource, DeployCommit
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.promotion_candidates import Candidate, candidate_key
from stackd.engine.state.releases.promotion_obstacles import obstacles
from stackd.engine.state.sources.progress import waits_of
from stackd.engine.state.sources.stack_promotion import candidates_of, stack_offer, with_linked
from stackd.engine.state.values import Approval, TrialState
from stackd.engine.state.view import View


def required_offer(view: View, source: Source) -> Revision:
    """Return the upstream's revision whose stacks a source takes one by one. Raises Refusal if it takes whole commits."""
    if (offer := stack_offer(view, source)) is None:
        hint = "omit --stack, or set `promote: stack` in .stackd.yaml for a source with --after"
        raise Refusal("promotion.whole", f"source {source.name} doesn't promote single stacks", hint)
    return offer


def approve_stacks(draft: Draft, source: Source, given: ApproveSource) -> None:
    """Approve the named stacks with those that are linked to them, and end their hotfixes. Without names, approve all that have
    passed or, with `at_once`, are healthy.
    """
    offer, rows, status = (
        required_offer(draft, source),
        candidates_of(draft, source.name),
        draft.source_statuses.get(source.name),
    )
    if offer.label != given.commit:
        raise Refusal(
            "source.stale", f"source {source.name} has moved to another commit", "review the new commit and approve it"
        )
    waiting = {one.stack.removesuffix(source.suffix) for one in waits_of(status)}
    pending = {name for name, row in rows.items() if row.group or row.hotfix or name in waiting}
    named = {name.removesuffix(source.suffix) for name in given.stacks}
    if idle := named - pending:
        raise Refusal("source.nothing_waits", f"no change to {min(idle)} is waiting in {source.name}", "run `stackd status`")
    rows |= {name: replace(rows[name], hotfix="") for name in named}
    found, wanted = obstacles(draft, source, offer, rows, draft.now), with_linked(rows, named or pending)
    tolerated = TrialState.HEALTHY if given.at_once or named else None
    blocked = {name: found[name] for name in sorted(wanted) if name in found and found[name].state is not tolerated}
    approves_nothing = wanted == blocked.keys() and not source.needs_approval
    if blocked and (named or approves_nothing):
        name = min(blocked)
        obstacle = blocked[name]
        hint = f"run `stackd sync {source.after} --wait`, or push a fix"
        if obstacle.state is TrialState.HOTFIX:
            hint = f"to replace the hotfix, add --stack {obstacle.stack}{source.suffix}"
        raise Refusal("promotion.untested", f"cannot promote {name} to {source.name}: {obstacle.stack} {obstacle.why}", hint)
    approval = Approval(commit=given.commit, at=draft.now, principal=given.principal, at_once=given.at_once)
    for name in sorted(wanted - blocked.keys()):
        draft.put(replace(rows[name], approval=approval))
        message = f"stack {name}{source.suffix} of commit {given.commit} approved for deployment"
        draft.event("source.approved", source.name, message, stack=name + source.suffix, principal=given.principal)


def have_passed(view: View, source: Source, given: DeployCommit) -> bool:
    """Return False if a stack has failed in the upstream, or got a hotfix, since the source drafted its deployment."""
    if given.promoted is None or (offer := stack_offer(view, source)) is None:
        return True
    rows = candidates_of(view, source.name)
    keeps_hotfixes = all(
        given.leaves(name + source.suffix)
        for name, row in rows.items()
        if row.hotfix and name + source.suffix in given.stack_names
    )
    return keeps_hotfixes and obstacles(view, source, offer, rows, view.now).keys().isdisjoint(given.promoted)


def stack_approvers(view: View, given: DeployCommit) -> str:
    """Return the users who approved the stacks that a deployment promotes."""
    rows = (view.candidates.get(candidate_key(given.source, name)) for name in given.promoted or ())
    return ", ".join(sorted({str(row.approval.principal) for row in rows if row is not None and row.approval is not None}))


def record_hotfix(draft: Draft, source: Source, given: DeployCommit) -> None:
    """Take the stacks of a hotfix out of promotion, which would undo it."""
    for name in (one.removesuffix(source.suffix) for one in given.stack_names if not given.leaves(one)):
        row = draft.candidates.get(candidate_key(source.name, name)) or Candidate(source=source.name, stack=name)
        draft.put(replace(row, hotfix=given.label, approval=None))
