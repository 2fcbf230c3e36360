"""Handler for `stackd why`, which explains the state of a service or task."""

from __future__ import annotations

from collections.abc import Callable

from stackd.api.control.why import WHY, WhyRequest, WhyView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.manager.core.lookup import PREFIX_LENGTH, service_not_found
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.services.tasks import task_name


class WhyHandlers:
    """RPC handler that explains the state of a service or task. `show` returns the view builder for the current state."""

    def __init__(self, show: Callable[[], ContainedViews]) -> None:
        self._show = show

    @handles(WHY)
    async def why(self, request: WhyRequest, caller: Caller) -> WhyView:
        """Serve `stackd why`: explain why a service or task is in its current state. Raises NotFound("service.unknown")."""
        show = self._show()
        return show.why(*_subject(show.view, request.name))


def _subject(view: View, name: str) -> tuple[Service, Task | None]:
    """Resolve the argument of `stackd why` to a service and, if it names one, a task. A name such as `web.2` resolves to the
    newest task in that slot.
    """
    if (service := view.service_named(name) or view.services.get(name)) is not None:
        return service, None
    if (service := view.service_named(name.rpartition(".")[0]) or view.service_named(name.partition(".")[0])) is not None:
        found = [task for task in view.tasks_of_service(service.id) if task_name(view, service.name, task) == name]
        if found:
            return service, max(found, key=lambda task: task.version)
        hint = f"run `stackd service ps {service.name}` to list its tasks"
        raise NotFound("service.unknown", f'{service.name} has no task "{name}"', hint=hint)
    matches = [task for task in view.tasks.values() if task.id.startswith(name)] if len(name) >= PREFIX_LENGTH else []
    owner = view.services.get(matches[0].service_id) if len(matches) == 1 else None
    if owner is None:
        raise service_not_found(view, name)
    return owner, matches[0]
