"""Reports volumes whose `driver` or `driver_opts` have no effect, because Docker reuses an existing volume by its name."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import ACT, ProblemView, WarningView
from stackd.base.records import Pairs
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View
from stackd.spec.stack import MountType
from stackd.spec.syntax.mounts import LOCAL_DRIVER

_HINT = "give the volume a new `name:` and copy its data if necessary, or restore its earlier options"


def changed_option_warnings(before: View, after: View, stacks: Iterable[str]) -> Iterator[WarningView]:
    """Yield a warning for each volume that a deployment of `stacks` defines differently. Options may hold passwords."""
    for stack in sorted(stacks):
        old, new = _definitions(before, stack), _definitions(after, stack)
        for name in sorted(name for name in old.keys() & new.keys() if old[name] != new[name]):
            message = f"the changed driver or driver_opts of volume {name} are not applied on nodes that already have it"
            yield WarningView(message=message, hint=_HINT)


def _definitions(view: View, stack: str) -> dict[str, tuple[str, Pairs]]:
    rows = filter(None, (view.specs.get(one.submitted.spec) for one in view.services_of_stack(stack) if not one.removing))
    mounts = (one for row in rows for one in row.spec.container.mounts if one.type is MountType.VOLUME and one.source)
    return {one.source: (one.driver or LOCAL_DRIVER, one.driver_options) for one in mounts}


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
