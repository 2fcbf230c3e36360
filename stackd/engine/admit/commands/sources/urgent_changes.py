"""Admission of `approve --now --stack`, which lets the waiting changes of single stacks go ahead."""

from __future__ import annotations

from stackd.base.waiting import APPROVAL
from stackd.engine.admit.inputs import ApproveSource
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Source
from stackd.engine.state.sources.progress import progress_of, waits_of, with_progress
from stackd.engine.state.values.pending_changes import WHOLE_COMMIT, with_urgency


def hasten_stacks(draft: Draft, source: Source, given: ApproveSource) -> None:
    """Approve the named stacks of a source that promotes no single stacks. Raises Refusal unless each has a waiting change."""
    status = draft.source_statuses.get(source.name)
    if status is None or status.seen != given.commit:
        raise Refusal(
            "source.stale", f"source {source.name} has moved to another commit", "review the new commit and approve it"
        )
    waiting = {wait.stack for wait in waits_of(status)}
    if WHOLE_COMMIT in waiting:
        message = f"cannot approve single stacks: the whole commit of {source.name} is {APPROVAL.state}"
        raise Refusal("promotion.whole", message, APPROVAL.hint(source.name))
    named = _full_names(source, given)
    if idle := named - waiting:
        raise Refusal("source.nothing_waits", f"no change to {min(idle)} is waiting in {source.name}", "run `stackd status`")
    mark_as_urgent(draft, source, given)
    for stack in sorted(named):
        message = f"stack {stack} of commit {given.commit} approved for deployment"
        draft.event("source.approved", source.name, message, stack=stack, principal=given.principal)


def mark_as_urgent(draft: Draft, source: Source, given: ApproveSource) -> None:
    """Let the pending changes of the named stacks skip their windows, and the stacks that they wait for."""
    status = draft.source_statuses.get(source.name)
    if status is not None:
        progress = with_urgency(progress_of(status), _full_names(source, given))
        draft.put(with_progress(status, progress))


def _full_names(source: Source, given: ApproveSource) -> set[str]:
    return {name.removesuffix(source.suffix) + source.suffix for name in given.stacks}
