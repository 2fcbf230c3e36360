"""`docker exec` for tasks that the local Docker Engine doesn't have: tasks on other nodes, and tasks run without Docker.

A client creates an exec instance, starts it on a hijacked connection, and then inspects it for the exit code. All three
requests go to the same daemon, so the state is kept here.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from stackd.api.control.exec import EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest, check_terminal_size
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import StackdError
from stackd.daemon.docker_api.containers import ExecConnection, hijack_response_head, open_exec
from stackd.daemon.docker_api.logs import encode_frame
from stackd.docker_api.containers import TASK_LABEL
from stackd.http.messages import Hijack, HttpError, Request, Response
from stackd.http.stream import Stream

EXECS_LIMIT = 256
"""Number of recent exec instances to keep. A client fetches the exit code right away."""

_NOT_RUN = 126

_BODY_BYTES = 64 * 1024


class ExecCreateBody(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of Docker's exec create request."""

    cmd: tuple[str, ...] | str = ()
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    attach_stdin: bool = False
    privileged: bool = False
    console_size: tuple[int, int] | None = None


class ExecStartBody(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of Docker's exec start request."""

    console_size: tuple[int, int] | None = None
    detach: bool = False


@dataclass(slots=True)
class _Exec:
    container: str
    request: ExecRequest
    has_input: bool
    size: tuple[int, int] = (0, 0)
    """Terminal size as (rows, columns), or zeros if unknown."""
    session: str = ""
    is_running: bool = False
    exit_code: int | None = None


def _decode_body(body: bytes, kind: type[Any]) -> Any:
    try:
        return msgspec.json.decode(body or b"{}", type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise HttpError(400, f"invalid request: {error}") from error


class ExecInstances:
    """Tracks the `docker exec` instances that clients have created on this daemon."""

    def __init__(self) -> None:
        self._instances: dict[str, _Exec] = {}
        self._following: set[asyncio.Task[None]] = set()

    def __contains__(self, exec_id: object) -> bool:
        return exec_id in self._instances

    def create(self, container: Any, body: bytes) -> dict[str, str]:
        """Create an exec instance for a container, given as its inspect JSON. Raises HttpError."""
        options: ExecCreateBody = _decode_body(body, ExecCreateBody)
        if not options.cmd:
            raise HttpError(400, "No exec command specified")
        if options.privileged:
            raise HttpError(400, "--privileged is not supported: the command runs with the privileges of its task")
        if not container["State"]["Running"]:
            raise HttpError(409, f"container {container['Id']} is not running")
        request = ExecRequest(
            name=container["Config"]["Labels"][TASK_LABEL],
            command=(options.cmd,) if isinstance(options.cmd, str) else options.cmd,
            env=options.env or (),
            user=options.user,
            working_dir=options.working_dir,
            terminal=options.tty,
        )
        exec_id = secrets.token_hex(32)
        self._instances[exec_id] = _Exec(container["Id"], request, options.attach_stdin, options.console_size or (0, 0))
        while len(self._instances) > EXECS_LIMIT:
            del self._instances[next(iter(self._instances))]
        return {"Id": exec_id}

    def inspect(self, exec_id: str) -> dict[str, Any]:
        instance, exec_request = self._instances[exec_id], self._instances[exec_id].request
        program = {
            "entrypoint": exec_request.command[0],
            "arguments": list(exec_request.command[1:]),
            "user": exec_request.user,
        }
        return {
            "ID": exec_id,
            "ContainerID": instance.container,
            "Running": instance.is_running,
            "ExitCode": instance.exit_code,
            "Pid": 0,
            "CanRemove": False,
            "DetachKeys": "",
            "OpenStdin": instance.has_input,
            "OpenStdout": True,
            "OpenStderr": True,
            "ProcessConfig": {**program, "tty": exec_request.terminal, "privileged": False},
        }

    async def resize(self, calls: RpcRouter, caller: Caller, exec_id: str, rows: int, columns: int) -> None:
        """Resize the terminal. Clients send the size right after the start request, so the command may not be running yet."""
        check_terminal_size(rows, columns)
        instance = self._instances[exec_id]
        instance.size = rows, columns
        if instance.session:
            with suppress(StackdError):  # the command has just exited
                await calls.call(EXEC_INPUT, ExecInputRequest(session=instance.session, rows=rows, columns=columns), caller)

    async def start(self, calls: RpcRouter, caller: Caller, exec_id: str, request: Request) -> Response | Hijack:
        """Start an exec instance. Raises StackdError if the command can't run, and HttpError for a bad request."""
        instance, start_options = self._instances[exec_id], _decode_body(await request.body(_BODY_BYTES), ExecStartBody)
        if instance.session:
            raise HttpError(409, f"exec {exec_id} has already been started")
        size = rows, columns = instance.size if any(instance.size) else start_options.console_size or (0, 0)
        options = msgspec.structs.replace(instance.request, rows=rows, columns=columns, detached=start_options.detach)
        connection = await open_exec(calls, caller, options)
        instance.session, instance.is_running = connection.session, True
        if instance.size != size and any(instance.size):
            await self.resize(calls, caller, exec_id, *instance.size)
        if start_options.detach:
            return await self._detach(instance, connection)

        async def relay(client: Stream) -> None:
            source = client.read if instance.has_input else _no_input
            feeding = asyncio.create_task(connection.feed(source), name="exec's input")
            try:
                async with aclosing(connection.pieces):
                    await client.write(hijack_response_head(request))
                    async for piece in connection.pieces:
                        if data := _encode_output(piece, terminal=instance.request.terminal):
                            await client.write(data)
                        if piece.is_over:
                            instance.exit_code = _NOT_RUN if piece.exit_code is None else piece.exit_code
            except StackdError, ConnectionError:
                instance.exit_code = _NOT_RUN if instance.exit_code is None else instance.exit_code
            finally:
                instance.is_running = False
                feeding.cancel()

        return Hijack(relay)

    async def _detach(self, instance: _Exec, connection: ExecConnection) -> Response:
        """Wait until a detached command has started, then watch for its exit code in the background. The command keeps running
        even if the watcher stops.
        """
        try:
            await connection.head()
        except BaseException:
            instance.is_running, instance.exit_code = False, _NOT_RUN
            await connection.pieces.aclose()
            raise

        async def follow() -> None:
            with suppress(StackdError):
                async with aclosing(connection.pieces):
                    instance.exit_code = [piece.exit_code async for piece in connection.pieces][-1]
            instance.is_running = False

        following = asyncio.create_task(follow(), name="detached exec")
        self._following.add(following)
        following.add_done_callback(self._following.discard)
        return Response(200)


async def _no_input() -> bytes:
    return b""


def _encode_output(piece: ExecPiece, *, terminal: bool) -> bytes:
    data = piece.data or (f"{piece.error}\r\n".encode() if piece.error else b"")
    return data if terminal or not data else encode_frame("stderr" if piece.error else piece.stream, data)
