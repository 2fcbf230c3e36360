"""Admits a repair, with which a source undoes manual changes (drift) to its stacks.

A repair writes definitions that are already deployed, so it needs no approval, and adds no entry to the history.
"""

from __future__ import annotations

from stackd.engine.admit.commands.releases.deploy import write_stacks
from stackd.engine.admit.commands.sources.lifecycle import check_not_suspended
from stackd.engine.admit.inputs import Applied, RepairStacks
from stackd.engine.admit.policy.ports import check_ports
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft


def repair_stacks(draft: Draft, dirty: Dirty, given: RepairStacks) -> Applied:
    """Write stacks of a source's latest revision again. Raises Refusal if the source has a newer revision by now."""
    check_not_suspended(draft.sources.get(given.source))
    latest = latest_revision(draft, given.source)
    if latest is None or latest.id != given.revision:
        message = f"cannot undo the manual changes: source {given.source} was deployed meanwhile"
        raise Refusal("source.changing", message, f"run `stackd sync {given.source}` again")
    deployment = write_stacks(draft, dirty, given)
    check_ports(draft, deployment.written)
    dirty.mark(deployment.services)
    return Applied(changed=bool(deployment.touched), version=draft.next_version, revision=latest.id)
