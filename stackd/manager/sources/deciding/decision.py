"""The result of deciding about a commit, and the progress to store once the cluster has replied. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from stackd.api.views import WarningView
from stackd.engine.admit.commands.sources.lifecycle import WAITING
from stackd.engine.admit.inputs import DeployCommit, Rejected, Reply
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.values import Wait
from stackd.engine.state.values.pending_changes import Consent, SyncProgress
from stackd.manager.deploy.orphaned_volumes import OrphanedVolume
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.cluster_file.draft import ClusterDraft
from stackd.manager.sources.deciding.gates import NO_WAITS, GateVerdict
from stackd.manager.sources.deciding.pending_changes import CommitChanges
from stackd.manager.sources.deciding.selection import Selection


class PreparedDeployment(NamedTuple):
    """The command that deploys a commit, with the contents that it refers to.

    `changed` has the stacks of the command whose definitions may be new, and `whole` is the command as if nothing had to wait.
    """

    prepared: PreparedStacks
    command: DeployCommit
    changed: tuple[StackManifest, ...]
    whole: DeployCommit
    cluster: ClusterDraft | None = None


@dataclass(frozen=True, slots=True)
class Decision:
    """The action to take on a commit.

    - `outcome`: what to submit, or why nothing can be. None if there is nothing to deploy.
    - `is_carried_out`: an earlier poll has done all that can be done.
    - `verdict`: what its changes wait for.
    - `consents`: those of the request, by stack.
    - `losses`: for a plan, what the commit would take away.
    - `path_losses`: the data that services may no longer find at its path.
    - `held`, `held_losses`: the stacks that are skipped for their data, and the losses behind that.
    - `gates_of_skipped`: the closed gates that the skipped stacks will meet afterwards.
    - `kept_passwords`: the warnings about the initial passwords that `outcome` changes in vain.
    """

    selection: Selection
    changes: CommitChanges
    basis: str
    outcome: PreparedDeployment | Rejected | None = None
    is_carried_out: bool = False
    verdict: GateVerdict = NO_WAITS
    consents: Mapping[str, Consent] = field(default_factory=dict)
    losses: tuple[str, ...] = ()
    path_losses: tuple[OrphanedVolume, ...] = ()
    held: frozenset[str] = frozenset()
    held_losses: tuple[OrphanedVolume, ...] = ()
    gates_of_skipped: tuple[Wait, ...] = ()
    kept_passwords: tuple[WarningView, ...] = ()


def deferral(code: str) -> Rejected:
    """Return the reply for a commit that has to wait, with one of DEFERRAL_CODES."""
    return Rejected(code=code, message="this commit cannot be deployed yet")


def progress_after(decision: Decision, reply: Reply | None) -> SyncProgress:
    """Return a source's progress once a decision has had `reply`. A refused commit ends no change, and stores no consent."""
    changes = decision.changes
    if decision.is_carried_out:
        return SyncProgress(pending=tuple(changes.earlier.values()), basis=decision.basis)
    waits = decision.verdict.waits
    approved = decision.verdict.approved
    if isinstance(reply, Rejected) and reply.code != WAITING:
        return SyncProgress(pending=changes.pending_after(waits, approved, {}, changes.earlier.keys()))
    kept = decision.selection.skipped_stacks().union(decision.selection.removals.held)
    consents = decision.consents
    if isinstance(reply, Rejected):
        kept.update(changes.unchanged)  # nothing was deployed, not even what has passed its own gates
    else:
        consents = {wait.stack: consents[wait.stack] for wait in waits if wait.stack in consents}
    pending = changes.pending_after(waits, approved, consents, kept, held=sorted(decision.held), later=decision.verdict.later)
    return SyncProgress(pending=pending, basis=decision.basis)
