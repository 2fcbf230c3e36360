"""Finds the builds of a source, and those that may run now (design/builds). No I/O."""

from __future__ import annotations

from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.sources.progress import waits_of
from stackd.engine.state.view import View


def builds_of(view: View, source: str) -> list[Build]:
    """Return all builds of a source, oldest first."""
    rows = filter(None, map(view.builds.get, view.keys(Build, f"builds:{source}")))
    return sorted(rows, key=lambda build: (build.requested_at, build.key))


def awaited_builds(view: View, source: Source) -> list[Build]:
    """Return the wanted and failed builds for which stacks wait, oldest first.

    A stack waits for a build only once its commit has passed the source's signature rule, approval and promotion.
    """
    status = view.source_statuses.get(source.name)
    if status is None or source.suspension is not None:
        return []
    awaited = {wait.build for wait in waits_of(status) if wait.build}
    if not awaited:
        return []
    unbuilt = (build for build in builds_of(view, source.name) if build.is_missing)
    return [build for build in unbuilt if build.key in awaited and build.commit == status.seen]


def wanted_builds(view: View, source: Source) -> list[Build]:
    """Return the builds that a source's builder should run now, oldest first: those that a stack or a hotfix waits for.

    Only an admin asks for a hotfix, and only for one that has passed the source's signature rule.
    """
    if source.suspension is not None:
        return []
    awaited = {build.key for build in awaited_builds(view, source) if build.state is BuildState.WANTED}
    return [build for build in builds_of(view, source.name) if build.key in awaited or build.is_wanted_by_hotfix]
