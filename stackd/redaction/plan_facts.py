"""The facts about a service's rollout that both `stackd plan` and the comment on a pull request state."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from stackd.api.views import ChangeView, EntryPlanView, ServicePlanView
from stackd.base.control_characters import escape_line
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.diff.entry_changes import EntryChange, data_changes


def rollout_notes(service: ServicePlanView) -> list[str]:
    """Return the lines about a moved tag, the order of the rollout, its canary, and what clients will notice."""
    notes = {"note": service.moved_tag, "order": service.waits, "canary": service.canary}
    notes |= {"ready": service.ready, "requests": service.requests}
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
        sign = {"create": "+", "remove": "-"}.get(entry.action, "~")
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
