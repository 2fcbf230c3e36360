"""Exec sessions and other requests to running tasks. Commands are recorded as audit events that name the user."""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing

from stackd.api.agent.exec import CommandInput, CommandRequest
from stackd.api.agent.task_request import read_request
from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest, check_terminal_size
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, Refused
from stackd.base.ids import NodeId, TaskId
from stackd.engine.admit.inputs import RecordAction, RecordTaskAction
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState, has_process
from stackd.engine.state.values import Principal
from stackd.engine.state.values.layers import LayerReport
from stackd.engine.state.view import View
from stackd.engine.state.volumes.layers import rescuable_folders
from stackd.manager import views
from stackd.manager.core.interfaces import Execute
from stackd.manager.core.lookup import PREFIX_LENGTH, service_not_found
from stackd.manager.dispatcher.exec_streams import ExecStream, ExecStreams
from stackd.manager.dispatcher.session import SessionLookup


def _audit_text(request: ExecRequest) -> str:
    """Return a request's text for the audit log. Raises Refused if it is invalid."""
    if request.port:
        if not 0 < request.port < 2**16:
            raise Refused("spec.value.range", f"cannot forward to port {request.port}: ports are between 1 and 65535")
        return f"forwarding a connection to port {request.port}"
    if request.request:
        return read_request(request.request).audit_text
    if not (request.command and request.command[0]):
        raise Refused("exec.command", "no command was given")
    return f"exec of {request.command[0]}"


def _find_layer(view: View, name: str) -> tuple[NodeId, LayerReport] | None:
    """Return the writable layer that a node has reported under this name, unless a service has the name."""
    if view.service_named(name) is not None:
        return None
    for status in view.node_statuses.values():
        for layer in status.description.layers:
            if layer.name == name:
                return status.id, layer
    return None


class ExecHandlers:
    """RPC handlers that run commands inside running tasks, like `docker exec`. `command` is used to record an audit event for
    each.
    """

    def __init__(self, view: Callable[[], View], command: Execute, session_of: SessionLookup) -> None:
        self._get_view = view
        self._command = command
        self._session_of = session_of
        self._open: dict[str, tuple[ExecStreams, ExecStream, Principal]] = {}

    @property
    def _view(self) -> View:
        return self._get_view()

    @handles(EXEC)
    async def run(self, request: ExecRequest, caller: Caller) -> AsyncIterator[ExecPiece]:
        check_terminal_size(request.rows, request.columns)
        if request.request and (kept := _find_layer(self._view, request.name)):
            output = await self._begin_in_layer(*kept, request, caller)
        else:
            output = await self._begin_in_task(request, caller)
        async with aclosing(output) as pieces:
            async for piece in pieces:
                yield piece

    async def _begin_in_layer(
        self, node_id: NodeId, layer: LayerReport, request: ExecRequest, caller: Caller
    ) -> AsyncGenerator[ExecPiece]:
        if action := read_request(request.request).audit_text:
            message = f"{action} ({layer.name})"
            await self._command(
                RecordAction(kind="task.command", subject=layer.service, message=message, principal=caller.principal)
            )
        rescues = rescuable_folders(self._view, layer)
        download = CommandRequest(task_id=TaskId(layer.name), argv=(), request=request.request, rescues=rescues)
        return self._relay(node_id, layer.name, download, caller)

    async def _begin_in_task(self, request: ExecRequest, caller: Caller) -> AsyncGenerator[ExecPiece]:
        action = _audit_text(request)
        task = self._task(request.name)
        self._session_of(task.node_id)  # a disconnected node is refused before the audit event
        if action:
            await self._command(RecordTaskAction(task=task.id, deed=action, principal=caller.principal))
        command_request = CommandRequest(
            task_id=task.id,
            argv=request.command,
            env=request.env,
            user=request.user,
            working_dir=request.working_dir,
            terminal=request.terminal,
            rows=request.rows,
            columns=request.columns,
            detached=request.detached,
            request=request.request,
            port=request.port,
            allowed=caller.limit.allowed if caller.limit is not None else None,
        )
        return self.relay(task, command_request, caller)

    def relay(self, task: Task, request: CommandRequest, caller: Caller) -> AsyncGenerator[ExecPiece]:
        """Send a request to a task's node, and yield its output. The first piece has the session for the caller's input."""
        return self._relay(task.node_id, views.task_view(self._view, task).name, request, caller)

    async def _relay(self, node_id: NodeId, name: str, request: CommandRequest, caller: Caller) -> AsyncGenerator[ExecPiece]:
        commands = self._session_of(node_id).commands
        running = commands.begin(request)
        session = secrets.token_hex(16)
        self._open[session] = commands, running, caller.principal
        try:
            yield ExecPiece(session=session, task=name)
            async with aclosing(commands.output(running)) as pieces:
                async for piece in pieces:
                    yield ExecPiece(
                        stream=piece.stream,
                        data=piece.data,
                        is_over=piece.is_over,
                        exit_code=piece.exit_code,
                        error=piece.error,
                    )
        finally:
            del self._open[session]
            commands.end(running)

    @handles(EXEC_INPUT)
    async def send_input(self, request: ExecInputRequest, caller: Caller) -> Empty:
        commands, running, principal = self._open.get(request.session, (None, None, None))
        if commands is None or running is None or principal != caller.principal:
            raise NotFound("exec.over", "the command has already exited")
        check_terminal_size(request.rows, request.columns)
        await commands.send(
            running, CommandInput(data=request.data, end=request.end, rows=request.rows, columns=request.columns)
        )
        return Empty()

    def _task(self, name: str) -> Task:
        """Return the started task with this name, ID or ID prefix, or a service's first one. A healthy task is preferred.
        Raises NotFound or Refused.
        """
        view = self._view
        service = view.service_named(name) or view.services.get(name)
        if service is not None:
            found = [task for task in view.tasks_of_service(service.id) if is_live(task)]
        else:
            parent = view.service_named(name.rpartition(".")[0])
            found = [task for task in view.tasks_of_service(parent.id) if is_live(task)] if parent is not None else []
            found = [task for task in found if views.task_view(view, task).name == name]
            if not found and len(name) >= PREFIX_LENGTH:
                found = [task for task in view.tasks.values() if task.id.startswith(name)]
        if not found and not (service and service.stop):
            raise service_not_found(view, name)
        running = [task for task in found if has_process(view.status_of(task.id).state)]
        if not running:
            raise Refused("exec.not_running", f"{name} has no running task", hint=f"run `stackd why {name}` to see the reason")
        return min(
            running, key=lambda task: (view.status_of(task.id).state is TaskState.STARTING, task.slot, task.node_id, task.id)
        )
