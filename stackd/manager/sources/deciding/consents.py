"""Applies a user's consents: those of the request, and those that are stored with pending changes. No I/O.

A request's consents hold for its whole commit. A stored one holds only for the definition for which it was given.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable

from msgspec.structs import replace

from stackd.engine.admit.inputs import DeployCommit
from stackd.engine.state.values.pending_changes import NO_CONSENT, Consent
from stackd.engine.state.view import View
from stackd.manager.deploy.orphaned_volumes import OrphanedVolume
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.deciding.approvals import differing_stacks
from stackd.manager.sources.deciding.pending_changes import CommitChanges
from stackd.manager.sources.options import SyncOptions


def with_adoption(
    view: View, command: DeployCommit, changed: PreparedStacks, changes: CommitChanges, options: SyncOptions
) -> DeployCommit:
    """Return a command that adopts if the user asks for that, or has done so for every stack that it changes."""
    if options.adopt:
        return replace(command, adopt=True, takes_volumes=options.takes_volumes)
    if not any(change.consent.adopts for change in changes.earlier.values()):
        return command
    consents = [changes.consent_to(stack) for stack in differing_stacks(view, command, changed)]
    if not consents or not all(consent.adopts for consent in consents):
        return command
    return replace(command, adopt=True, takes_volumes=all(consent.takes_volumes for consent in consents))


def abandoned_volumes(orphans: Iterable[OrphanedVolume], changes: CommitChanges, options: SyncOptions) -> set[str]:
    """Return the volumes whose data a user has agreed to leave behind."""
    stored = (orphan.old.volume for orphan in orphans if orphan.old.volume in changes.consent_to(cause_of(orphan)).abandoned)
    return {*options.abandoned, *stored}


def new_consents(
    stacks: Iterable[str],
    losing: Container[str],
    orphans: Collection[OrphanedVolume],
    changes: CommitChanges,
    options: SyncOptions,
) -> dict[str, Consent]:
    """Divide a request's consents among the changed `stacks`. Only the `losing` ones are removed or take something away."""
    abandoned = abandoned_volumes(orphans, changes, options)
    consents = {}
    for stack in sorted(stacks):
        earlier = changes.consent_to(stack)
        volumes = {orphan.old.volume for orphan in orphans if cause_of(orphan) == stack}
        consent = Consent(
            prunes=earlier.prunes or (options.approve_prune and stack in losing),
            adopts=earlier.adopts or options.adopt,
            takes_volumes=earlier.takes_volumes or options.takes_volumes,
            abandoned=tuple(sorted(volumes & abandoned)),
        )
        if consent != NO_CONSENT:
            consents[stack] = consent
    return consents


def cause_of(orphan: OrphanedVolume) -> str:
    """Return the stack whose change leaves a volume behind."""
    return (orphan.replacement or orphan.old).stack
