"""Says which series, events and releases a query is about. Pure."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.values.user_limits import matches_stack
from stackd.usage_history.marks import KeptEvent, KeptRelease
from stackd.usage_history.rows import Kind, Series

_ABOUT_ONE_SERVICE = ("task.", "service.", "rollout.", "job.", "canary.")


class Selection(Record):
    """A query's filters, all of which apply. `names` are stacks or services. `allowed` has the patterns of the stacks that the
    caller is limited to, if any.
    """

    stack: str = ""
    names: tuple[str, ...] = ()
    allowed: tuple[str, ...] | None = None
    kinds: tuple[Kind, ...] = tuple(Kind)

    def has_series(self, series: Series) -> bool:
        """Return True for a selected series. A disk has no stack, so that any filter leaves it out."""
        if series.kind not in self.kinds or not self._has_stack(series.stack):
            return False
        return self._is_named(series.stack, *series.service.split(","))

    def has_event(self, event: KeptEvent) -> bool:
        """Return True for an event of the selected services, one of `stack` as a whole, and a node's failure."""
        if event.kind.startswith("node.") and event.is_failure:
            return self.allowed is None
        if not self._has_stack(event.stack):
            return False
        if self.stack and not event.kind.startswith(_ABOUT_ONE_SERVICE):
            return True
        return self._is_named(event.stack, event.subject, event.subject.rpartition(".")[0])

    def has_release(self, release: KeptRelease) -> bool:
        return self._has_stack(release.stack) and (bool(self.stack) or self._is_named(release.stack))

    def _has_stack(self, stack: str) -> bool:
        return self.stack in ("", stack) and (self.allowed is None or matches_stack(self.allowed, stack))

    def _is_named(self, *names: str) -> bool:
        return not self.names or any(name in self.names for name in names if name)
