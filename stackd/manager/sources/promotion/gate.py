"""Turns the rules of `promote: stack` into waits of the stacks of a commit. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Set

from stackd.base.ids import RevisionId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import ReportDefinitions
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.releases.promotion_obstacles import obstacles
from stackd.engine.state.sources.stack_groups import RevertGroups
from stackd.engine.state.sources.stack_promotion import after_reading, candidates_of, link
from stackd.engine.state.values import Approval, TrialState, Wait, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot


class PromotionGate:
    """Judges the `changed` stacks of the commit that the upstream has deployed as `offer`. `report` makes the cluster store
    what the commit has shown, and is None if that is nothing new.
    """

    def __init__(
        self,
        view: View,
        source: Source,
        offer: Revision,
        snapshot: SourceSnapshot,
        changed: Set[str],
        digest_of: Callable[[str], str],
        now: Instant,
        division: RevertGroups | None,
    ) -> None:
        self._source = source
        self._skipped = {one.name for one in snapshot.broken}
        self._candidates = known = candidates_of(view, source.name)
        self.report: ReportDefinitions | None = None
        if snapshot.only is None:
            lacking = {row.name for row in view.stacks.values() if row.owner.source == source.name} - snapshot.stack_names()
            definitions = {
                self.base_name(name): digest_of(name) for name in (*snapshot.stack_names(), *lacking, *self._skipped)
            }
            pending = frozenset(map(self.base_name, (*changed, *lacking, *self._skipped)))
            self._candidates = after_reading(view, source, offer, definitions, pending, division)
            if self._candidates != known:
                latest = latest_revision(view, source.name)
                self.report = ReportDefinitions(
                    source=source.name,
                    commit=offer.label,
                    revision=latest.id if latest is not None else RevisionId(""),
                    definitions=tuple(definitions.items()),
                    pending=tuple(sorted(pending)),
                    revert_groups=division,
                )
        if not snapshot.settings.promotes_stacks:  # the settings of another directory must not weaken this one's gate
            link(self._candidates, self._candidates)
        self._obstacles = obstacles(view, source, offer, self._candidates, now)

    def base_name(self, stack: str) -> str:
        return stack.removesuffix(self._source.suffix)

    def approval_of(self, stack: str) -> Approval | None:
        row = self._candidates.get(self.base_name(stack))
        return row.approval if row is not None else None

    def wait_of(self, stack: str) -> Wait | None:
        """Return why a stack hasn't passed in the upstream, or None if it has."""
        if (found := self._obstacles.get(self.base_name(stack))) is None:
            return None
        subject = "it" if found.stack == self.base_name(stack) else f"it goes with {found.stack}, which"
        return Wait(
            stack=stack, reason=WaitReason.PROMOTION, until=found.until, trial=found.state, why=f"{subject} {found.why}"
        )

    def linked_waits(self, ready: Iterable[str], waits: Iterable[Wait]) -> Iterator[Wait]:
        """Yield a wait for each `ready` stack that goes with one that waits or is skipped."""
        reasons = {self._group_of(one.stack): f"{one.stack}, which is waiting for {one.awaited}" for one in waits}
        reasons |= {self._group_of(name): f"{name}, which has an error" for name in sorted(self._skipped)}
        for stack in ready:
            if (group := self._group_of(stack)) and group in reasons:
                yield Wait(
                    stack=stack, reason=WaitReason.PROMOTION, trial=TrialState.LINKED, why=f"it goes with {reasons[group]}"
                )

    def _group_of(self, stack: str) -> str:
        row = self._candidates.get(self.base_name(stack))
        return row.group if row is not None else ""
