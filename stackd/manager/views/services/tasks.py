"""Public views of tasks."""

from __future__ import annotations

from stackd.api.views import PortView, TaskView, rfc3339
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import Stranded
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.views.releases.revisions import change_position, revision_label
from stackd.spec.stack import Port

_STRANDED = {
    Stranded.SERVING: "node is silent; still gets traffic",
    Stranded.IDLE: "node is silent; other replicas get its traffic",
}


def task_view(view: View, task: Task) -> TaskView:
    service = view.services.get(task.service_id)
    row = view.specs.get(task.spec)
    status = view.status_of(task.id)
    silent_node = view.node_statuses.get(task.node_id) if task.stranded is not None else None
    name = service.name if service else task.service_id
    file, line = change_position(view, task.revision, name)
    return TaskView(
        id=task.id,
        name=task_name(view, name, task),
        service=name,
        stack=service.stack if service else "",
        slot=task.slot,
        node=node_name(view, task.node_id),
        image=row.spec.container.image if row else "",
        desired_state=task.desired.word,
        state=status.state.word if task.stranded is None else "unknown",
        message=status.message if task.stranded is None else _STRANDED[task.stranded],
        error=status.error,
        exit_code=status.exit_code,
        spec_version=task.spec_version,
        container_id=status.container_id,
        pid=status.pid,
        created_at=rfc3339(task.created_at),
        updated_at=rfc3339((silent_node or status).at),
        ports=tuple(map(port_view, status.ports)),
        failures=task.failures,
        last_lines=status.last_lines,
        why_made=task.why_made,
        why_stopped=task.why_stopped,
        revision=revision_label(view, task.revision),
        file=file,
        line=line,
        canary=task.is_canary,
        run=task.iteration,
        current=service is not None and task.spec == service.spec,
    )


def task_name(view: View, service: str, task: Task) -> str:
    """Return a task's display name: the service name followed by the slot, or by the node name for a global service."""
    return f"{service}.{task.slot or node_name(view, task.node_id)}"


def port_view(port: Port) -> PortView:
    return PortView(target=port.target, published=port.published, protocol=port.protocol, mode=port.mode.value)
