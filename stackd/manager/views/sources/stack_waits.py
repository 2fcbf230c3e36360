"""Explains why a change waits for another stack. The stored wait has only that stack's name, so the cause is never stale."""

from __future__ import annotations

from typing import NamedTuple

from stackd.api.control.commits import CommitState
from stackd.engine.outcome.revision_results import release_result
from stackd.engine.state.model import Source
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.holds import hold_of
from stackd.engine.state.releases.stack_needs import is_settled
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import RevisionState, Wait, WaitReason
from stackd.engine.state.view import View
from stackd.manager.views.releases.stack_results import progress

_WORST_FIRST = (CommitState.REFUSED, CommitState.BLOCKED, CommitState.PENDING)


class WaitCause(NamedTuple):
    """The state of the `stack` at the end of a chain of waits.

    - `state`: REFUSED if it needs a fix, BLOCKED if it needs another action of a user, and otherwise PENDING.
    - `detail`: may quote that stack's files and errors, unlike `summary`.
    - `gate`: its own wait, if that is the cause.
    """

    stack: str
    state: CommitState
    summary: str
    detail: str = ""
    gate: Wait | None = None

    @property
    def is_underway(self) -> bool:
        """Return True if a deployment that has begun ends the wait."""
        return self.state is CommitState.PENDING and self.gate is None

    def describe(self, *, with_detail: bool) -> str:
        text = f"{self.stack} {self.summary}"
        return f"{text}: {self.detail}" if with_detail and self.detail else text


def cause_of_wait(view: View, source: Source, status: SourceStatus, wait: Wait) -> WaitCause:
    """Follow a wait for another stack to the stacks that keep it, and return the worst."""
    causes = []
    awaited = [wait.other]
    for stack in awaited:
        gates = [gate for gate in status.waits if gate.stack == stack]
        awaited += [gate.other for gate in gates if gate.other and gate.other not in awaited]
        causes += [_at_gate(gate) for gate in gates if not gate.other]
        if not gates:
            causes.append(_of_stack(view, source, status, stack))
    return min(causes, key=lambda cause: (_WORST_FIRST.index(cause.state), cause.is_underway))


def _at_gate(gate: Wait) -> WaitCause:
    needs_user = gate.reason is WaitReason.WINDOW or (gate.reason is WaitReason.APPROVAL and not gate.is_approved)
    state = CommitState.BLOCKED if needs_user else CommitState.PENDING
    return WaitCause(gate.stack, state, f"is waiting for {gate.awaited}", gate=gate)


def _of_stack(view: View, source: Source, status: SourceStatus, stack: str) -> WaitCause:
    row = view.stacks.get(stack)
    for file in status.skipped:
        if file.stack == stack or (file.stack and file.stack not in view.stacks and row and row.owner.file == file.path):
            return WaitCause(stack, CommitState.REFUSED, "was skipped", file.reason)
    if (hold := hold_of(view, source, stack)) is not None:
        causes = (release.cause for release in view.stored_releases(stack) if release.number == hold.release)
        return WaitCause(stack, CommitState.REFUSED, "was rolled back", next((one.message for one in causes if one), ""))
    if is_settled(view, stack):
        return WaitCause(stack, CommitState.PENDING, "is done")
    if (release := current_release(view, stack)) is None:
        return WaitCause(stack, CommitState.PENDING, "is being removed")
    result = release_result(view, release)  # a retry doesn't change the stored state
    if RevisionState.ROLLING in (release.state, result.state):
        found = progress(view, [stack])
        if found.state is CommitState.PAUSED:
            return WaitCause(stack, CommitState.BLOCKED, "is paused", found.message)
        return WaitCause(stack, CommitState.PENDING, "is being deployed", found.message)
    if result.state is RevisionState.SUPERSEDED:
        return WaitCause(stack, CommitState.BLOCKED, "was changed by hand before it had converged")
    return WaitCause(stack, CommitState.REFUSED, "has failed", result.cause.message if result.cause else "")
