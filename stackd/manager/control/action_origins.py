"""Keeps an action from being done twice, after a lost response or by two people. No I/O.

A second rollback goes further back or undoes the first, and a second restart or run happens again. So their plans name the
`origin` that they start from, and a dialog that has seen another one is refused. The other actions are safe to repeat.
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.control.actions import Action, ActionRequest
from stackd.api.control.revisions import RollbackPreview
from stackd.base.errors import Refused
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.manager.deploy.command_plans import effect_digest

_HINT = "close this dialog, and look at what runs now"


def origin_of_services(request: ActionRequest, services: Sequence[Service]) -> str:
    """Return the origin of an action on services, or "" if it is safe to repeat. Raises Refused if the request has another."""
    match request.action:
        case Action.ROLLBACK:
            origin = effect_digest([service.submitted.spec_version for service in services])
            event = "rolled back or updated"
        case Action.RESTART:
            origin = effect_digest([service.submitted.spec for service in services])
            event = "restarted or updated"
        case Action.RUN:
            origin = effect_digest([service.iteration for service in services])
            event = "run"
        case _:
            return ""
    if request.origin not in ("", origin):
        name = request.stack if request.is_for_stack else request.service
        raise Refused("revision.stale", f"{name} has already been {event} since this dialog opened", hint=_HINT)
    return origin


def origin_of_rollback(view: View, request: ActionRequest, preview: RollbackPreview) -> str:
    """Return the origin of the rollback of a stack or source. Raises Refused if that is done, or the request has another."""
    target = preview.target
    latest = [release for stack in target.stacks for release in view.stored_releases(stack)[-1:]]
    origin = effect_digest(preview.latest, [release.key for release in latest])
    has_moved = request.origin not in ("", origin)
    name = request.stack or target.source or ", ".join(target.stacks)
    version = f"release {preview.release}" if preview.release else target.commit[:7]
    if preview.is_reverted:
        raise Refused("revision.stale", f"{name} was already rolled back automatically", hint=_HINT)
    is_restored = bool(preview.release) and any(release.restores == preview.release for release in latest)
    if not preview.changes and (has_moved or is_restored):
        raise Refused("revision.stale", f"{name} is already back on {version}", hint=_HINT)
    if has_moved:
        raise Refused("revision.stale", f"{name} has got another release since this dialog opened", hint=_HINT)
    return origin
