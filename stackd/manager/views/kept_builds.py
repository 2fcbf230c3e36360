"""Tells users that a service stays on an older local build than its tag names. Pure."""

from __future__ import annotations

from stackd.api.views.status import KeptBuildView
from stackd.engine.state.local_builds import LocalBuild, is_other_build, reason_to_keep
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.manager.views.newer_images import update_command


def kept_build_view(view: View, service: Service, build: LocalBuild) -> KeptBuildView:
    """Describe why a service doesn't run `build`, with the command that deploys it."""
    reason = reason_to_keep(view, service, build) or "it hasn't been updated since the new build"
    return KeptBuildView(
        service=service.name,
        stack=service.stack,
        message=f"{service.name} keeps an older build of {build.image}: {reason}",
        hint=f"to deploy the new build, run `{update_command(view, build.image, service.name)}`",
    )


def kept_build_warnings(view: View, service: Service, build: LocalBuild | None) -> list[str]:
    """Return the warning for a command that will leave a service on its recorded build instead of `build`, if it will."""
    row = view.specs.get(service.spec)
    if build is None or row is None or not is_other_build(row.spec, build) or not reason_to_keep(view, service, build):
        return []
    kept = kept_build_view(view, service, build)
    return [f"{kept.message}; {kept.hint}"]
