"""Decides what the changed stacks of a commit wait for: their promotion, a build, an approval, a window, an image, or
another stack.

During an upgrade of the managers, some also wait for its end. No I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import DeployCommit, ReportDefinitions
from stackd.engine.state.sources.approvals import CommitApproval
from stackd.engine.state.sources.stack_groups import RevertGroups
from stackd.engine.state.sources.stack_promotion import stack_offer
from stackd.engine.state.values import Approval, Wait, WaitReason
from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.engine.state.view import View
from stackd.gitops.settings.file import StackRules
from stackd.gitops.settings.order import Edge
from stackd.gitops.settings.windows import next_opening
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.pending_changes import CommitChanges
from stackd.manager.sources.deciding.stack_order import StackOrder
from stackd.manager.sources.promotion.gate import PromotionGate

MIN_POLL_DELAY_SECONDS = 1.0
"""Minimum time to sleep when the next poll is timed for the opening of a gate."""

IMAGE_POLL_SECONDS = 5.0
"""Maximum time between polls while a commit waits for an image."""


class Moment(NamedTuple):
    """The time of a decision. Windows go by the `wall` clock, and promotions by the `cluster` time, which never jumps."""

    wall: Instant
    cluster: Instant


class GateVerdict(NamedTuple):
    """The waits of a commit's changes, and the stacks that are past their approval.

    With `promote: stack`, the `promoted` stacks go now, and `report` must precede them.
    """

    waits: tuple[Wait, ...] = ()
    approved: frozenset[str] = frozenset()
    promoted: tuple[str, ...] | None = None
    report: ReportDefinitions | None = None
    later: tuple[Wait, ...] = ()
    """The closed gates behind those of `waits`."""


NO_WAITS = GateVerdict()


class Gates:
    """The conditions for deploying the stacks of one commit.

    `images` has the waits for missing images and builds that hold only their own stacks.
    """

    def __init__(
        self,
        view: View,
        commit: SourceCommit,
        changes: CommitChanges,
        images: Iterable[Wait],
        now: Moment,
        division: RevertGroups | None,
    ) -> None:
        self._division = division
        self._view = view
        self._source = view.sources.get(commit.source)
        self._snapshot = commit.snapshot
        self._approval = CommitApproval(view, self._source, commit.snapshot.label)
        self._changes = changes
        self._with_secrets = {name for name, stack in commit.unbuilt.items() if stack.has_secret_builds}
        self._skipped_files = {stack.name: stack.file for stack in commit.snapshot.broken}
        self._now = now
        offer = stack_offer(view, self._source) if self._source is not None else None
        self._offer = offer if offer is not None and offer.label == commit.snapshot.label else None
        self._order = StackOrder(view, changes, division)
        self._images: dict[str, list[Wait]] = {}
        for wait in images:
            self._images.setdefault(wait.stack, []).append(wait)

    @property
    def may_defer(self) -> bool:
        if self._order.ordered_stacks:
            return True
        return bool(self._snapshot.settings.may_defer or self._images or self._offer)

    def is_gated(self, stack: str) -> bool:
        """Return True if a change to a stack may have to wait."""
        return self._offer is not None or stack in self._order.ordered_stacks or bool(self._own_waits(stack))

    def are_bystanders(self, waiting: Set[str]) -> bool:
        """Return True if the `waiting` stacks have a `revert_group`, and their changes come from earlier commits."""
        if self._division is None or not waiting <= dict(self._division.chosen).keys():
            return False
        return all(self._changes.origin_of(stack) != self._snapshot.label for stack in waiting)

    def judge(self, whole: DeployCommit, prepared: PreparedStacks, changed: Set[str]) -> GateVerdict:
        """Return what the `changed` stacks of the commit `whole` wait for."""
        if self._source is None or self._offer is None:
            own = [wait for stack in sorted(changed) for wait in self._own_waits(stack)]
            verdict = self._verdict([*own, *self._stack_waits(whole, prepared, changed, own)])
            return verdict._replace(later=self._later_waits(whole, changed, own, lambda _stack: None))
        gate = PromotionGate(
            self._view,
            self._source,
            self._offer,
            self._snapshot,
            changed,
            self._changes.digest_of,
            self._now.cluster,
            self._division,
        )
        waits: list[Wait] = []
        for stack in sorted(changed):
            waits += [wait] if (wait := gate.wait_of(stack)) else self._own_waits(stack, gate.approval_of(stack))
        waits += list(gate.linked_waits(sorted(changed - {one.stack for one in waits}), waits))
        later = self._later_waits(whole, changed, waits, gate.approval_of)
        waits += list(self._stack_waits(whole, prepared, changed, waits))
        promoted = map(gate.base_name, sorted(changed - {one.stack for one in waits}))
        return self._verdict(waits)._replace(promoted=tuple(promoted), report=gate.report, later=later)

    def _later_waits(
        self, whole: DeployCommit, changed: Set[str], first: Sequence[Wait], approval_of: Callable[[str], Approval | None]
    ) -> tuple[Wait, ...]:
        """Return the other closed gates of the stacks that wait at their `first` ones."""
        reached = {(wait.stack, wait.reason) for wait in first}
        waiting = {wait.stack for wait in first}
        closed = (wait for stack in sorted(waiting) for gate in self._closed_gates(stack, approval_of(stack)) for wait in gate)
        later = [wait for wait in closed if (wait.stack, wait.reason) not in reached]
        return (*later, *map(_wait_for_stack, self._order.find_later_needs(whole, changed, waiting)))

    def of_skipped(self) -> tuple[Wait, ...]:
        """Return the approvals and windows that the skipped stacks would wait for."""
        return tuple(wait for stack in self._skipped_files for gate in self._closed_gates(stack, None) for wait in gate)

    def _stack_waits(
        self, whole: DeployCommit, prepared: PreparedStacks, changed: Set[str], earlier: Iterable[Wait]
    ) -> Iterator[Wait]:
        for edge in self._order.find_waits(whole, prepared, changed, {wait.stack for wait in earlier}):
            yield _wait_for_stack(edge)

    def _verdict(self, waits: list[Wait]) -> GateVerdict:
        at_later_gates = (wait.stack for wait in waits if self._follows_approval(wait))
        approved = frozenset(stack for stack in at_later_gates if self._rules_for(stack).needs_approval)
        return GateVerdict(tuple(replace(wait, definition=self._definition(wait)) for wait in waits), approved)

    def _follows_approval(self, wait: Wait) -> bool:
        if wait.reason is WaitReason.BUILD:
            return wait.stack in self._with_secrets
        return wait.reason in (WaitReason.WINDOW, WaitReason.IMAGE, WaitReason.STACK)

    def _definition(self, wait: Wait) -> str:
        """Return the digest of a waiting stack. While it waits for a build, the arrival of an image doesn't change it."""
        if wait.reason is WaitReason.BUILD:
            return self._changes.definition_of(wait.stack)
        return self._changes.digest_of(wait.stack)

    def _rules_for(self, stack: str) -> StackRules:
        row = self._view.stacks.get(stack)
        file = self._snapshot.stack_files.get(stack) or self._skipped_files.get(stack, row.owner.file if row else "")
        return self._snapshot.settings.rules_for(stack, file)

    def _own_waits(self, stack: str, approval: Approval | None = None) -> list[Wait]:
        """Return a stack's waits at its first closed gate."""
        return next(self._closed_gates(stack, approval), [])

    def _closed_gates(self, stack: str, approval: Approval | None) -> Iterator[list[Wait]]:
        """Yield a stack's waits at each closed gate, in the order in which it meets them."""
        rules = self._rules_for(stack)
        if approval is None:
            approval = self._approval.for_stack(stack)
        was_approved = self._offer is None and self._changes.is_approved(stack)
        builds = [wait for wait in self._images.get(stack, ()) if wait.reason is WaitReason.BUILD]
        images = [wait for wait in self._images.get(stack, ()) if wait.reason is WaitReason.IMAGE]

        if builds and stack not in self._with_secrets:
            yield builds  # they come first, so that an approval is for their images
        if rules.needs_approval and approval is None and not was_approved:
            yield [Wait(stack=stack, reason=WaitReason.APPROVAL)]
        if builds and stack in self._with_secrets:
            yield builds  # only approved code gets the secrets
        opens = next_opening(rules.windows, self._now.wall)
        if opens != self._now.wall and not self._skips_windows(stack, approval):
            yield [Wait(stack=stack, reason=WaitReason.WINDOW, until=opens or Instant(0))]
        if images:
            yield images

    def _skips_windows(self, stack: str, approval: Approval | None) -> bool:
        if self._source is not None and self._source.preview_of is not None:
            return True  # windows protect visitors, and a preview has none
        return (approval is not None and approval.at_once) or self._changes.is_urgent(stack)


def gates_of_skipped(view: View, commit: SourceCommit, changes: CommitChanges, now: Moment) -> tuple[Wait, ...]:
    """Return the closed gates that a commit's skipped stacks will meet afterwards."""
    if not commit.snapshot.broken:
        return ()
    return Gates(view, commit, changes, (), now, None).of_skipped()


def _wait_for_stack(edge: Edge) -> Wait:
    return Wait(stack=edge.stack, reason=WaitReason.STACK, why=edge.awaited, other=edge.other)


def seconds_until_recheck(progress: SyncProgress, polled_at: Instant, now: Instant) -> float | None:
    """Return the time until a gate may open by itself, if any. What was due at the last poll waits for the usual interval."""
    gates = [gate for change in progress.pending if not change.is_interrupted for gate in change.gates]
    if any(gate.reason is WaitReason.IMAGE for gate in gates):
        return IMAGE_POLL_SECONDS
    upcoming = [gate.until for gate in gates if gate.until > polled_at]
    if not upcoming:
        return None
    return max(MIN_POLL_DELAY_SECONDS, (min(upcoming) - now) / SECOND)
