"""Finds the previews whose commit has got as far as it can. No I/O."""

from __future__ import annotations

from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build
from stackd.engine.state.sources.builds import awaited_builds
from stackd.engine.state.sources.progress import waits_of
from stackd.engine.state.sources.reasons import sync_error
from stackd.engine.state.view import View
from stackd.manager.views.sources.commits import is_refusal

_OUTAGES = ("image.registry.unreachable", "source.changing", "manager.", "cluster.")
"""Codes of the errors that the next pull request would meet as well."""


def has_failed(view: View, preview: Source) -> bool:
    """Return True if the commit that a preview has read was refused or has failed to build, and nothing is underway."""
    status = view.source_statuses.get(preview.name)
    if status is None or preview.suspension is not None:
        return False
    if waits := [wait for wait in waits_of(status) if not wait.other]:  # the others share the fate of what they wait for
        failed = {build.key for build in awaited_builds(view, preview) if _has_ended(build)}
        return all(wait.build in failed for wait in waits)
    error = sync_error(status)
    return bool(error.message) and is_refusal(error.code) and not error.code.startswith(_OUTAGES)


def _has_ended(build: Build) -> bool:
    """Return True if a build has failed, unless it is running again, or only waits for room on a disk."""
    if build.failure is not None and (build.failure.is_retrying or build.failure.lacks_room):
        return False
    return build.stops_stack
