"""Remembers that a source's commit is too large, because finding that out takes many seconds. No I/O."""

from __future__ import annotations

from stackd.base.errors import Refused, StackdError
from stackd.base.time import Instant
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.deploy.removals import Removals
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.selection import Selection, basis_of


class OversizedCommit:
    """The last refusal for size. It stands until the commit, the source or the list of its stacks changes."""

    def __init__(self, sealer: SecretSealer) -> None:
        self._sealer = sealer
        self._refusal: StackdError | None = None
        self._inputs: object = None

    def check(self, view: View, commit: SourceCommit, now: Instant) -> None:
        """Raise the refusal again if it stands."""
        if self._refusal is None:
            return
        if self._inputs == self._inputs_of(view, commit, now):
            raise Refused(self._refusal.code, self._refusal.message, hint=self._refusal.hint)
        self._refusal = None

    def remember(self, view: View, commit: SourceCommit, now: Instant, refusal: StackdError) -> None:
        self._refusal = Refused(refusal.code, refusal.message, hint=refusal.hint)  # a traceback would keep the drafts
        self._inputs = self._inputs_of(view, commit, now)

    def _inputs_of(self, view: View, commit: SourceCommit, now: Instant) -> object:
        owned = {stack.name for stack in view.stacks.values() if stack.owner.source == commit.source}
        return owned, basis_of(view, Selection(commit, {}, Removals()), self._sealer, now)
