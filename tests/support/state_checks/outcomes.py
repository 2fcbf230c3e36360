"""Checks that the stored outcomes and results equal those of a scan of all tasks and services."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.outcome.members import judged_stacks
from stackd.engine.outcome.revert_extent import Extents
from stackd.engine.outcome.revision_results import open_releases, open_revisions, release_result, replaces_state, scan_revision
from stackd.engine.outcome.service_outcomes import judge_service
from stackd.engine.state.view import View


def check_outcomes(view: View) -> Iterator[str]:
    """Yield each stored outcome or result that is wrong. This holds after a step that has deferred no work."""
    if view.cluster is None:
        return
    for service in view.services.values():
        stored = view.outcomes.get(service.id)
        found = None if service.removing else judge_service(view, service, stored)
        if stored != found:
            yield f"the outcome of {service.name} is stored as {stored}, but all its tasks show {found}"
    for outcome in view.outcomes.values():
        if outcome.service_id not in view.services:
            yield f"an outcome exists for the missing service {outcome.service_id}"
    extents = Extents(view)
    for revision in open_revisions(
        view, {row.name for row in view.stacks.values()}, {row.id for row in view.revisions.values()}
    ):
        result = scan_revision(view, revision, judged_stacks(view, revision))
        if replaces_state(revision.state, state := result.state) and not extents.defers(revision, result.cause):
            yield f"revision {revision.label} is stored as {revision.state}, but all its services show {state}"
    for release in open_releases(view, (row.name for row in view.stacks.values())):
        result = release_result(view, release)
        if replaces_state(release.state, state := result.state) and not extents.defers(release, result.cause):
            yield f"release {release.key} is stored as {release.state}, but its services show {state}"
