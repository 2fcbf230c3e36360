"""Reports volumes whose `driver` or `driver_opts` have no effect, because Docker reuses an existing volume by its name."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import ACT, ProblemView
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View

_HINT = "give the volume a new `name:` and copy its data if necessary, or restore its earlier options"


def volume_option_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each volume that a running task has found with other options than its spec has."""
    found = {
        (service.stack, service.name, name)
        for status in view.statuses.values()
        if status.mismatched_volumes and has_process(status.state)
        if (task := view.tasks.get(status.id)) and (service := view.services.get(task.service_id))
        for name in status.mismatched_volumes
    }
    for stack, subject, name in sorted(found):
        yield ProblemView(
            level=ACT,
            kind="volume-options",
            subject=subject,
            stack=stack,
            what=f"the driver_opts of volume {name} are not applied",
            why="the volume already existed with other options, which Docker cannot change",
            effect=f"{subject} still uses the earlier storage",
            next=_HINT,
        )
