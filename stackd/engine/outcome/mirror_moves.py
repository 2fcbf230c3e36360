"""Keeps a change open until its volumes have moved into or out of a mirror, since that stops the service (design/mirrors)."""

from __future__ import annotations

from stackd.engine.state.mirrors.members import describe_mirror, mirror_of_service
from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.model.outcomes import Cause, CauseKind
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument


def describe_awaited_move(view: View, service: Service) -> str:
    """Say which move a service's change waits for, or return "". It has no deadline, because its time depends on the data."""
    mirror = _moving_mirror(view, service)
    if mirror is None or _error_of(mirror):
        return ""
    return f"its volumes move {_describe_direction(view, mirror)}, which will stop it once"


def failed_move(view: View, service: Service) -> Cause | None:
    """Return the failure of a change that has added or removed the key, if the node can't move the volumes.

    The tasks run on with the data where it is, so later changes aren't to blame.
    """
    mirror = _moving_mirror(view, service)
    if mirror is None or not (error := _error_of(mirror)):
        return None
    if service.previous is not None and service.previous.settings.mirror_bytes == service.settings.mirror_bytes:
        return None
    detail = f"cannot move its volumes {_describe_direction(view, mirror)}: {error}"
    return Cause(kind=CauseKind.NO_NODE, service=service.name, detail=detail)


def _moving_mirror(view: View, service: Service) -> Mirror | None:
    mirror = mirror_of_service(view, service) if view.mirrors else None
    if mirror is None or mirror.is_disputed or mirror.is_retired:
        return None
    return mirror if mirror.incoming or mirror.outgoing else None


def _error_of(mirror: Mirror) -> str:
    report = mirror.report_of(mirror.order.primary)
    return report.move_error if report is not None else ""


def _describe_direction(view: View, mirror: Mirror) -> str:
    direction = "out of" if mirror.outgoing else "into"
    return f"{direction} {describe_mirror(mirror)} on {node_argument(view, mirror.order.primary)}"
