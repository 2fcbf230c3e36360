"""Decides what the changed stacks of a commit wait for: an approval, a deployment window or an image. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.state.values import Wait, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.windows import next_opening


class Gates:
    """The conditions for deploying the stacks of one commit. `digest_of` hashes a stack's definition in it, and `images` has
    the waits for missing images that hold only their own stacks.
    """

    def __init__(
        self,
        view: View,
        source: str,
        snapshot: SourceSnapshot,
        now: Instant,
        digest_of: Callable[[str], str],
        images: Iterable[Wait],
    ) -> None:
        self._view = view
        self._source = view.sources.get(source)
        self._snapshot = snapshot
        self._now = now
        self._digest_of = digest_of
        self._images: dict[str, list[Wait]] = {}
        for wait in images:
            self._images.setdefault(wait.stack, []).append(wait)
        status = view.source_statuses.get(source)
        self._approved = {one.stack: one.definition for one in (status.waits if status else ()) if one.is_approved}

    @property
    def may_defer(self) -> bool:
        return self._snapshot.settings.may_defer or bool(self._images)

    def is_gated(self, stack: str) -> bool:
        """Return True if a change to a stack may have to wait."""
        return bool(self._own_waits(stack))

    def waits(self, changed: Iterable[str]) -> tuple[Wait, ...]:
        """Return what the `changed` stacks wait for."""
        return tuple(
            replace(wait, definition=self._digest_of(stack)) for stack in sorted(changed) for wait in self._own_waits(stack)
        )

    def _own_waits(self, stack: str) -> list[Wait]:
        """Return a stack's waits at its first closed gate. They carry its approval past the commits for other stacks."""
        row = self._view.stacks.get(stack)
        rules = self._snapshot.settings.rules_for(stack, self._snapshot.stack_files.get(stack, row.owner.file if row else ""))
        approval = self._source.approval if self._source is not None else None
        approval = approval if approval is not None and approval.commit == self._snapshot.label else None
        was_approved = stack in self._approved and self._approved[stack] == self._digest_of(stack)
        if rules.needs_approval and approval is None and not was_approved:
            return [Wait(stack=stack, reason=WaitReason.APPROVAL)]
        opens = self._now if approval is not None and approval.at_once else next_opening(rules.windows, self._now)
        window = Wait(stack=stack, reason=WaitReason.WINDOW, until=opens or Instant(0))
        waits = self._images.get(stack, []) if opens == self._now else [window]
        return [replace(one, is_approved=rules.needs_approval) for one in waits]
