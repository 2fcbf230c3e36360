"""Finds the stacks that a commit would really change, by deploying it to a draft that is then discarded (design/sources)."""

from __future__ import annotations

from collections.abc import Callable

from stackd.base.ids import Entropy
from stackd.engine.admit.commands.releases.deploy import stage_content, write_stacks
from stackd.engine.admit.inputs import DeployCommit, StageContent
from stackd.engine.admit.refusal import Refusal
from stackd.engine.admit.unchanged_stacks import effective_deployment
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import RowChange, drafting
from stackd.engine.state.model import Config, Network, Secret, Service, Stack
from stackd.engine.state.model.manifest import manifest_of
from stackd.engine.state.store import Tables


def changed_stacks(
    state: Tables, given: DeployCommit, content: Callable[[], StageContent], is_gated: Callable[[str], bool], entropy: Entropy
) -> set[str]:
    """Return the stacks that `given` would change, other than by undoing manual changes. `content` returns its new specs and
    files. Stacks that aren't `is_gated` may be included although they would not change.

    If the deployment would be refused, its effect is unknown, and every stack that it may change is returned.
    """
    with drafting(state, state.now, entropy) as draft:
        given = effective_deployment(draft, given)
        candidates = {*(stack.name for stack in given.stacks), *given.prune} - set(given.held)
        if not any(map(is_gated, candidates)):
            return candidates
        latest = latest_revision(draft, given.source)
        deployed = set(latest.manifests if latest is not None else ())
        repeated = {stack.name for stack in given.stacks if manifest_of(stack).digest in deployed}
        # A sync of a commit that is deployed already may run the jobs of the stacks that it was allowed to change.
        passed = candidates - set(latest.left) if latest is not None and latest.label == given.label else set()
        savepoint = draft.savepoint()
        try:
            stage_content(draft, content())
            write_stacks(draft, Dirty(), given)
        except Refusal:
            return candidates
        return {
            stack
            for change in draft.changes_since(savepoint)
            if (stack := _affected_stack(change)) in candidates
            if not (stack in repeated and _is_repair(change, may_run_job=stack in passed))
        }


def written_stacks(state: Tables, given: DeployCommit, entropy: Entropy) -> set[str]:
    """Return the stacks whose definitions admission would write. The others are unchanged, held, or keep manual changes."""
    with drafting(state, state.now, entropy) as draft:
        given = effective_deployment(draft, given)
        return {stack.name for stack in given.stacks if not given.leaves(stack.name)}


def _affected_stack(change: RowChange) -> str:
    """Return the stack to which a changed record belongs, or "" if the change is only bookkeeping."""
    match change:
        case Service() as before, Service() as after:
            return after.stack if _definition(before) != _definition(after) else ""
        case Stack() as old, Stack() as new:
            return new.name if old.owner != new.owner else ""
    row = change[1] or change[0]
    return row.name if isinstance(row, Stack) else row.stack if isinstance(row, Service | Network | Config | Secret) else ""


def _definition(service: Service) -> object:
    latest = service.submitted
    return latest.spec, latest.settings, latest.spec_version, service.iteration, service.removing


def _is_repair(change: RowChange, *, may_run_job: bool) -> bool:
    """Return True if a change to a stack whose definition is deployed already only undoes what a user has done by hand.
    Retrying a release that a service has rolled back is no repair, nor is the new content of an external secret.
    """
    before, after = change
    if not isinstance(after, Service):
        return not isinstance(after, Stack)
    if after.submitted.is_deployed_job and not after.removing and not may_run_job:
        return False
    if not isinstance(before, Service) or before.override:
        return True
    return (before.submitted.spec, before.submitted.settings) == (after.submitted.spec, after.submitted.settings)
