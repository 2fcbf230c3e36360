"""Decides what the changed stacks of a commit wait for: their promotion, a build, an approval, a window or an image. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.admit.inputs import ReportDefinitions
from stackd.engine.state.stack_promotion import stack_offer
from stackd.engine.state.values import Approval, Wait, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.windows import next_opening
from stackd.manager.sources.promotion_gate import PromotionGate


class Verdict(NamedTuple):
    """The waits of a commit's changes. With `promote: stack`, the `promoted` stacks go now, and `report` must precede them."""

    waits: tuple[Wait, ...] = ()
    promoted: tuple[str, ...] | None = None
    report: ReportDefinitions | None = None


class Gates:
    """The conditions for deploying the stacks of one commit. `digest_of` hashes a stack's definition in it, and `images` has
    the waits for missing images and builds that hold only their own stacks. `unbuilt` has the digests that stacks have before
    their builds. Windows go by `now`, and promotions by `deadline_time`.
    """

    def __init__(
        self,
        view: View,
        source: str,
        snapshot: SourceSnapshot,
        now: Instant,
        deadline_time: Instant,
        digest_of: Callable[[str], str],
        images: Iterable[Wait],
        unbuilt: Mapping[str, str],
    ) -> None:
        self._view = view
        self._source = view.sources.get(source)
        self._snapshot = snapshot
        self._now = now
        self._deadline_time = deadline_time
        offer = stack_offer(view, self._source) if self._source is not None and not snapshot.is_hotfix else None
        self._offer = offer if offer is not None and offer.label == snapshot.label else None
        self._digest_of = digest_of
        self._unbuilt = unbuilt
        self._images: dict[str, list[Wait]] = {}
        for wait in images:
            self._images.setdefault(wait.stack, []).append(wait)
        status = view.source_statuses.get(source)
        self._earlier_waits = status.waits if status else ()
        self._approved = {wait.stack: wait.definition for wait in self._earlier_waits if wait.is_approved}

    @property
    def may_defer(self) -> bool:
        return bool(self._snapshot.settings.may_defer or self._images or self._offer) and not self._snapshot.is_hotfix

    def waited_stacks(self) -> tuple[str, ...]:
        """Return the stacks that were already waiting with the definitions that this commit has."""
        return tuple(wait.stack for wait in self._earlier_waits if wait.definition == self._definition(wait))

    def stacks_awaiting_builds(self) -> set[str]:
        """Return the commit's stacks that were waiting for a build at the previous poll."""
        return {wait.stack for wait in self._earlier_waits if wait.build}.intersection(self._snapshot.stack_names())

    def _definition(self, wait: Wait) -> str:
        """Return the digest of a waiting stack. While it waits for a build, the arrival of an image doesn't change it."""
        if wait.reason is WaitReason.BUILD:
            return self._unbuilt.get(wait.stack, "")
        return self._digest_of(wait.stack)

    def is_gated(self, stack: str) -> bool:
        """Return True if a change to a stack may have to wait."""
        return self._offer is not None or bool(self._own_waits(stack))

    def judge(self, changed: Set[str]) -> Verdict:
        """Return what the `changed` stacks wait for."""
        if self._source is None or self._offer is None:
            return Verdict(self._identified(wait for stack in sorted(changed) for wait in self._own_waits(stack)))
        gate = PromotionGate(
            self._view, self._source, self._offer, self._snapshot, changed, self._digest_of, self._deadline_time
        )
        waits: list[Wait] = []
        for stack in sorted(changed):
            waits += [wait] if (wait := gate.wait_of(stack)) else self._own_waits(stack, gate.approval_of(stack))
        waits += list(gate.linked_waits(sorted(changed - {one.stack for one in waits}), waits))
        promoted = map(gate.base_name, sorted(changed - {one.stack for one in waits}))
        return Verdict(self._identified(waits), tuple(promoted), gate.report)

    def _identified(self, waits: Iterable[Wait]) -> tuple[Wait, ...]:
        return tuple(replace(wait, definition=self._definition(wait)) for wait in waits)

    def _own_waits(self, stack: str, approval: Approval | None = None) -> list[Wait]:
        """Return a stack's waits at its first closed gate. They carry its approval past the commits for other stacks."""
        if builds := [wait for wait in self._images.get(stack, ()) if wait.reason is WaitReason.BUILD]:
            return builds  # they come first, so that an approval is for their images
        row = self._view.stacks.get(stack)
        rules = self._snapshot.settings.rules_for(stack, self._snapshot.stack_files.get(stack, row.owner.file if row else ""))
        of_commit = self._source.approval if self._source is not None else None
        if approval is None and of_commit is not None and of_commit.commit == self._snapshot.label:
            approval = of_commit
        was_approved = self._offer is None and stack in self._approved and self._approved[stack] == self._digest_of(stack)
        if rules.needs_approval and approval is None and not was_approved:
            return [Wait(stack=stack, reason=WaitReason.APPROVAL)]
        opens = self._now if approval is not None and approval.at_once else next_opening(rules.windows, self._now)
        window = Wait(stack=stack, reason=WaitReason.WINDOW, until=opens or Instant(0))
        waits = self._images.get(stack, []) if opens == self._now else [window]
        return [replace(one, is_approved=rules.needs_approval) for one in waits]
