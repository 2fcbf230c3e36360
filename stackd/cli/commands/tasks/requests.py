"""Client for the HTTP-style requests that `stackd cp` and `stackd stats` send to a task on any node. They travel over the same
streaming RPC as `stackd exec` (see `api.agent.task_request`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import msgspec

from stackd.api.agent.task_request import HEAD, TaskRequest, TaskResponseHead, read_head
from stackd.api.control.exec import EXEC, EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.cli.core.invocation import Daemon

if TYPE_CHECKING:
    from stackd.api.transport.client import ResponseStream

_MISSING = 404


@dataclass(slots=True)
class TaskResponse:
    """The streaming response to a `stackd cp` or `stackd stats` request about a task. `task` names that task; if the request
    named a service, it is the service's first running task.
    """

    task: str
    session: str
    daemon: Daemon
    chunks: ResponseStream[ExecPiece]

    def write(self, data: bytes) -> int:
        """Send a chunk of the request body, such as the tar archive that `stackd cp` uploads to a task. Return the number of
        bytes written, like a file object.
        """
        self.daemon.call(EXEC_INPUT, ExecInputRequest(session=self.session, data=bytes(data)))
        return len(data)

    def end(self) -> None:
        self.daemon.call(EXEC_INPUT, ExecInputRequest(session=self.session, end=True))

    def head(self) -> TaskResponseHead:
        """Read the HTTP-style status and headers of the response to a `stackd cp` or `stackd stats` request. Raises NotFound
        for a missing file, or Refused with the response's message for other errors.
        """
        head = next((read_head(chunk.data) for chunk in self._checked() if chunk.stream == HEAD), None)
        if head is None:
            raise Refused("exec.failed", "no response from the task")
        if head.status < 400:
            return head
        body_bytes = b"".join(self.body())
        try:
            message = str(msgspec.json.decode(body_bytes)["message"])
        except msgspec.DecodeError, KeyError, TypeError:
            message = body_bytes.decode(errors="replace").strip() or f"task request failed with status {head.status}"
        if head.status == _MISSING:
            raise NotFound("exec.refused", message)
        raise Refused("exec.refused", message)

    def body(self) -> Iterator[bytes]:
        return (chunk.data for chunk in self._checked() if chunk.data)

    def _checked(self) -> Iterator[ExecPiece]:
        for chunk in self.chunks:
            if chunk.error:
                raise Refused("exec.failed", chunk.error)
            yield chunk


@contextmanager
def request_task(daemon: Daemon, name: str, request: TaskRequest) -> Iterator[TaskResponse]:
    """Send a file copy or stats request to a task, or to a service's first running task, and yield the response. Raises
    StackdError.
    """
    with closing(daemon.stream(EXEC, ExecRequest(name=name, command=(), request=request.text))) as pieces:
        first = next(pieces, None)
        if first is None:
            raise StackdError("exec.failed", "no response from the daemon")
        yield TaskResponse(first.task, first.session, daemon, pieces)
