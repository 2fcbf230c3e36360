"""Finds the sites whose visitors get errors because no task answers, although none may have failed. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.api.views import ACT, ProblemView, rfc3339
from stackd.base.time import SECOND, Instant
from stackd.engine.slots.health import ConditionKind
from stackd.engine.slots.readiness import has_converged, was_stable
from stackd.engine.slots.routes.request_waits import takes_traffic_on_all_ports
from stackd.engine.slots.slots import is_down, is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.routes.request_limits import WAIT_SECONDS
from stackd.engine.state.task_state import SELF_TERMINATED, is_terminal
from stackd.engine.state.view import View
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.views.releases.revisions import revision_label
from stackd.manager.views.replica_counts import describe_task_counts, desired_task_count
from stackd.manager.views.routes.recovery import last_error_at
from stackd.manager.views.services.evidence import STARTING
from stackd.manager.views.services.ports import UNSERVED_PORT

_UNAVAILABLE = "unavailable"
_CAUSES = frozenset({*ConditionKind, _UNAVAILABLE, STARTING, UNSERVED_PORT})
"""The kinds of a service's own problem that say why none of its tasks answers."""


def with_unanswered_site(
    view: View, service: Service, own: ProblemView | None, activity: IngressActivity, now: Instant
) -> Sequence[ProblemView]:
    """Return a service's `own` problem, or an outage with that as its cause once requests have waited in vain."""
    unchanged = (own,) if own else ()
    if own and own.level == ACT and own.kind in _CAUSES:  # it leads with its routes already
        return unchanged
    routes = [str(route) for route in routes_of(view, service) if not route.redirect] if activity.routes else []
    failed_at = max((last_error_at(activity.routes[name]) for name in routes if name in activity.routes), default=0)
    since = _unanswered_since(view, service) if failed_at else None
    if since is None or failed_at <= since or now - since < WAIT_SECONDS * SECOND:
        return unchanged
    outage = ProblemView(
        level=ACT,
        kind=_UNAVAILABLE,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(since),
        what=f"{service.name} has no task that answers",
        next=f"run `stackd why {service.name}` to see what its tasks are waiting for",
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
    )
    if own is None or own.kind not in _CAUSES:
        return (outage, *unchanged)
    why = ": ".join(filter(None, (own.what, own.why)))
    return (replace(own, level=ACT, kind=_UNAVAILABLE, since=outage.since, what=outage.what, why=why, expected=False),)


def _unanswered_since(view: View, service: Service) -> Instant | None:
    """Return since when a service that has worked before lacks a serving task, or None. The stop of a task doesn't count."""
    if service.stop is not None or service.removing or service.iteration or not desired_task_count(view, service):
        return None
    had_working_version = service.previous is not None and not service.previous.is_unproven
    if not (had_working_version or service.has_worked or has_converged(view, service)):
        return None
    tasks = list(view.each_task_of_service(service.id))
    if any(takes_traffic_on_all_ports(view, task) or not (is_live(task) or is_down(view, task)) for task in tasks):
        return None
    ends = [view.status_of(task.id).at for task in tasks if _has_served(view, service, task)]
    served_until = max(ends, default=Instant(0))
    attempts = [task for task in tasks if is_live(task) or view.status_of(task.id).at > served_until]
    return max(served_until, min((task.created_at for task in attempts), default=service.updated_at))


def _has_served(view: View, service: Service, task: Task) -> bool:
    """Return True if a task has run and ended, unless it is one of those that the current version keeps restarting."""
    status = view.status_of(task.id)
    if not (status.running_at and is_terminal(status.state)):
        return False
    return task.spec != service.spec or status.state not in SELF_TERMINATED or was_stable(view, service, task)
