"""The facts about a service's rollout that both `stackd plan` and the comment on a pull request state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from stackd.api.views import ChangeView, EntryPlanView, ObjectPlanView, PlanView, ServicePlanView
from stackd.base.control_characters import escape_line
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.diff.entry_changes import EntryChange, data_changes

_SIGNS = {"create": "+", "update": "~", "scale": "~", "remove": "-"}


def listed_services(plan: PlanView) -> list[ServicePlanView]:
    """Return the services that the deployment changes, or that differ from their files for another reason."""
    return [service for service in plan.services if service.action != "unchanged" or service.differs]


def has_effect(plan: PlanView) -> bool:
    """Return True if the deployment itself changes anything, unlike the differences that it leaves as they are."""
    return bool(plan.prune or plan.cluster or plan.objects or any(one.action != "unchanged" for one in plan.services))


def heading(service: ServicePlanView) -> str:
    """Return the heading for a service in a plan, such as `~ update shop_web`."""
    if service.action == "unchanged":
        return f"! differs {service.name}"
    return f"{_SIGNS[service.action]} {service.action} {service.name}"


def object_lines(objects: Iterable[ObjectPlanView]) -> Iterator[str]:
    for one in objects:
        fields = f": {', '.join(one.fields)}" if one.fields else ""
        yield escape_line(f"{_SIGNS[one.action]} {one.action} {one.kind} {one.name}{fields}")


def rollout_notes(service: ServicePlanView) -> list[str]:
    """Return the lines about older differences, a moved tag, the rollout's order and canary, and what clients will notice."""
    notes = {"differs": service.differs, "note": service.moved_tag, "order": service.waits, "canary": service.canary}
    notes |= {"ready": service.ready, "requests": service.requests, "stops": service.stops}
    return [f"{label:<11}{text}" for label, text in notes.items() if text]


def task_effect(service: ServicePlanView) -> str:
    """Describe how many tasks start and stop, and how many run meanwhile. Return "" if none is affected."""
    if service.is_job and service.created:
        return f"tasks: {service.created} run to completion"
    numbers = {
        "replaced": service.replaced,
        "created": service.created - service.replaced,
        "removed": service.removed - service.replaced,
    }
    parts = ", ".join(f"{number} {word}" for word, number in numbers.items() if number > 0)
    lowest = f"never below {service.lowest_running} of {service.wanted} running"
    gap = f"{'' if service.requests else 'downtime: '}for a while no task runs"
    low = f"; {lowest if service.lowest_running else gap}" if service.replaced else ""
    return f"tasks: {parts}{low}" if parts else ""


def entry_lines(entries: Iterable[EntryPlanView]) -> Iterator[str]:
    """Yield the changes of a cluster file, line by line."""
    for entry in entries:
        sign = _SIGNS.get(entry.action, "~")
        yield f"{sign} {entry.action} {entry.path}" + (f"  ({CLUSTER_FILE}:{entry.line})" if entry.line else "")
        for change in entry.changes:
            if entry.action == "create":
                yield _keyed(change.field, change.after)
                continue
            for item in _items(change):
                yield _keyed(".".join(filter(None, (change.field, *item.path))), f"{item.before} -> {item.after}")


def _keyed(key: str, values: str) -> str:
    return escape_line(f"    {key}: {values}" if key else f"    {values}")


def _items(change: ChangeView) -> list[EntryChange]:
    """Split the change of a cluster file's list or map, whose values are JSON, into its entries."""
    whole = [EntryChange((), change.before, change.after)]
    try:
        old = msgspec.json.decode(change.before, type=list | dict)
        new = msgspec.json.decode(change.after, type=list | dict)
    except msgspec.DecodeError:
        return whole
    return list(data_changes("", old, new)) or whole
