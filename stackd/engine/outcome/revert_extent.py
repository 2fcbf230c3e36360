"""Decides whether all of a failed release returns, or only its failed services (design/releases). No I/O.

If a service must stay for its data, the others may only work with it as they were released, as after a new password.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence

from stackd.base.ids import RevisionId
from stackd.engine.outcome.members import Membership, Scope, members_of
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.outcome.staying_services import find_staying_for_data
from stackd.engine.slots.routes.public_services import is_public_definition, may_get_calls, serves_visitors
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.outcomes import Cause, OutcomeState
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import current_manifest, last_served_stack
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View


class Extent(enum.Enum):
    WHOLE = enum.auto()
    """Every service that can return does."""
    FAILED_ONLY = enum.auto()
    UNDECIDED = enum.auto()
    """The services that are still being deployed, or checked for writes, decide."""


def revert_extent(view: View, revision: Revision, group: Iterable[str]) -> Extent:
    """Return how much of a `group` of stacks would return if the revision that has deployed them were reverted now."""
    if revision.reverts or not revision.may_revert:
        return Extent.WHOLE
    histories = [history for history in map(view.stored_releases, group) if history and history[-1].revision == revision.id]
    staying = {name for history in histories for name in _staying_for_data(view, history)}
    if not staying:
        return Extent.WHOLE
    if any(_awaits_write_check(view, name) for name in staying):
        return Extent.UNDECIDED
    extent = Extent.FAILED_ONLY
    members = (member for history in histories for member in members_of(view, Scope.of_release(view, history[-1])))
    for service, membership in members:
        if service is None or service.stop is not None:
            continue
        state = outcome_of(view, service).state
        has_failed = membership is Membership.UNDONE or state in (OutcomeState.FAILED, OutcomeState.PAUSED)
        if has_failed and (service.name in staying or _decides_for_all(view, service)):
            return Extent.WHOLE
        if state in (OutcomeState.WAITING, OutcomeState.ROLLING):
            extent = Extent.UNDECIDED
    return extent


class Extents:
    """Answers for single stacks of an unchanging state, and reads each group only once."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._known: dict[tuple[RevisionId, str], Extent] = {}

    def of(self, revision: Revision, stack: str) -> Extent:
        if (revision.id, stack) not in self._known:
            groups = revision.groups or (revision.changed or (),)
            group = next((group for group in groups if stack in group), (stack,))
            extent = revert_extent(self._view, revision, group)
            self._known.update(((revision.id, name), extent) for name in group)
        return self._known[revision.id, stack]

    def defers(self, record: Revision | Release, cause: Cause | None) -> bool:
        """Return True if a failure is not the result of a deployment yet, because the extent of its revert is undecided."""
        if cause is None or record.state is not RevisionState.ROLLING:
            return False
        revision = record if isinstance(record, Revision) else self._view.revisions.get(record.revision)
        service = self._view.service_named(cause.service)
        if revision is None or service is None:
            return False
        return self.of(revision, service.stack) is Extent.UNDECIDED


def stacks_with_deferred_failure(view: View) -> set[str]:
    """Return the stacks whose release has a failed service but no result. Another stack's progress may bring that."""
    outcomes = (*view.outcomes_in(OutcomeState.FAILED), *view.rolled_back_outcomes())
    stacks = set()
    for service in filter(None, (view.services.get(outcome.service_id) for outcome in outcomes)):
        for release in view.stored_releases(service.stack)[-1:]:
            if release.state is RevisionState.ROLLING:
                stacks.add(service.stack)
    return stacks


def _staying_for_data(view: View, history: Sequence[Release]) -> set[str]:
    present = current_manifest(view, history[-1].stack)
    if present is None or not present.returns_on_failure or (target := last_served_stack(view, history)) is None:
        return set()
    return {f"{present.name}_{key}" for key in find_staying_for_data(view, present, target)}


def _awaits_write_check(view: View, name: str) -> bool:
    service = view.service_named(name)
    return service is not None and not service.frozen and service.write_check is not None and service.write_check.is_pending


def _decides_for_all(view: View, service: Service) -> bool:
    """Return True if a release doesn't work for visitors without this service, migration or smoke test."""
    if service.is_deployed_job or serves_visitors(view, service) or may_get_calls(view, service):
        return True
    released = current_manifest(view, service.stack)  # a service that has rolled back may have lost a new route
    if released is None:
        return False
    own = (wanted for wanted in released.services if f"{service.stack}_{wanted.name}" == service.name)
    return any(is_public_definition(view, wanted) for wanted in own)
