"""`docker exec` for tasks that the local Docker Engine doesn't have: tasks on other nodes, and process tasks.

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

from stackd.api.control.exec import EXEC_INPUT, ExecInputRequest, ExecPiece, ExecRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import Calls
from stackd.base.errors import StackdError
from stackd.daemon.docker_api.containers import Conversation, converse, opening
from stackd.daemon.docker_api.logs import framed
from stackd.docker_api.containers import TASK_LABEL
from stackd.http.messages import Hijack, HttpError, Request, Response
from stackd.http.stream import Stream

KEPT = 256
"""Number of recent exec instances to keep. A client fetches the exit code right away."""

_NOT_RUN = 126

_BODY_BYTES = 64 * 1024


class Wanted(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of Docker's exec create request."""

    cmd: tuple[str, ...] | str = ()
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    attach_stdin: bool = False
    privileged: bool = False
    console_size: tuple[int, int] | None = None


class Begun(msgspec.Struct, frozen=True, rename="pascal"):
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


def _read(body: bytes, kind: type[Any]) -> Any:
    try:
        return msgspec.json.decode(body or b"{}", type=kind)
    except msgspec.MsgspecError as error:
        raise HttpError(400, f"invalid request: {error}") from error


class Execs:
    """The exec instances of one daemon."""

    def __init__(self) -> None:
        self._known: dict[str, _Exec] = {}
        self._following: set[asyncio.Task[None]] = set()

    def __contains__(self, number: object) -> bool:
        return number in self._known

    def create(self, container: Any, body: bytes) -> dict[str, str]:
        """Create an exec instance for a container, given as its inspect JSON. Raises HttpError."""
        wanted: Wanted = _read(body, Wanted)
        if not wanted.cmd:
            raise HttpError(400, "No exec command specified")
        if wanted.privileged:
            raise HttpError(400, "--privileged is not supported: the command runs with the privileges of its task")
        if not container["State"]["Running"]:
            raise HttpError(409, f"container {container['Id']} is not running")
        request = ExecRequest(
            name=container["Config"]["Labels"][TASK_LABEL],
            command=(wanted.cmd,) if isinstance(wanted.cmd, str) else wanted.cmd,
            env=wanted.env or (),
            user=wanted.user,
            working_dir=wanted.working_dir,
            terminal=wanted.tty,
        )
        number = secrets.token_hex(32)
        self._known[number] = _Exec(container["Id"], request, wanted.attach_stdin, wanted.console_size or (0, 0))
        while len(self._known) > KEPT:
            del self._known[next(iter(self._known))]
        return {"Id": number}

    def shown(self, number: str) -> dict[str, Any]:
        one, asked = self._known[number], self._known[number].request
        program = {"entrypoint": asked.command[0], "arguments": list(asked.command[1:]), "user": asked.user}
        return {
            "ID": number,
            "ContainerID": one.container,
            "Running": one.is_running,
            "ExitCode": one.exit_code,
            "Pid": 0,
            "CanRemove": False,
            "DetachKeys": "",
            "OpenStdin": one.has_input,
            "OpenStdout": True,
            "OpenStderr": True,
            "ProcessConfig": {**program, "tty": asked.terminal, "privileged": False},
        }

    async def resize(self, calls: Calls, caller: Caller, number: str, rows: int, columns: int) -> None:
        """Resize the terminal. Clients send the size right after the start request, so the command may not be running yet."""
        one = self._known[number]
        one.size = rows, columns
        if one.session:
            with suppress(StackdError):  # the command has just exited
                await calls.call(EXEC_INPUT, ExecInputRequest(session=one.session, rows=rows, columns=columns), caller)

    async def start(self, calls: Calls, caller: Caller, number: str, request: Request) -> Response | Hijack:
        """Start an exec instance. Raises StackdError if the command can't run, and HttpError for a bad request."""
        one, begun = self._known[number], _read(await request.body(_BODY_BYTES), Begun)
        if one.session:
            raise HttpError(409, f"exec {number} has already been started")
        size = rows, columns = one.size if any(one.size) else begun.console_size or (0, 0)
        wanted = msgspec.structs.replace(one.request, rows=rows, columns=columns, detached=begun.detach)
        talk = await converse(calls, caller, wanted)
        one.session, one.is_running = talk.session, True
        if one.size != size and any(one.size):
            await self.resize(calls, caller, number, *one.size)
        if begun.detach:
            return await self._detach(one, talk)

        async def carry(client: Stream) -> None:
            source = client.read if one.has_input else _nothing
            feeding = asyncio.create_task(talk.feed(source), name="exec's input")
            try:
                async with aclosing(talk.pieces):
                    await client.write(opening(request))
                    async for piece in talk.pieces:
                        if data := _shown(piece, terminal=one.request.terminal):
                            await client.write(data)
                        if piece.is_over:
                            one.exit_code = _NOT_RUN if piece.exit_code is None else piece.exit_code
            except (StackdError, ConnectionError):
                one.exit_code = _NOT_RUN if one.exit_code is None else one.exit_code
            finally:
                one.is_running = False
                feeding.cancel()

        return Hijack(carry)

    async def _detach(self, one: _Exec, talk: Conversation) -> Response:
        """Wait until a detached command has started, then watch for its exit code in the background. The command keeps running
        even if the watcher stops.
        """
        try:
            await talk.head()
        except BaseException:
            one.is_running, one.exit_code = False, _NOT_RUN
            await talk.pieces.aclose()
            raise

        async def follow() -> None:
            with suppress(StackdError):
                async with aclosing(talk.pieces):
                    one.exit_code = [piece.exit_code async for piece in talk.pieces][-1]
            one.is_running = False

        following = asyncio.create_task(follow(), name="detached exec")
        self._following.add(following)
        following.add_done_callback(self._following.discard)
        return Response(200)


async def _nothing() -> bytes:
    return b""


def _shown(piece: ExecPiece, *, terminal: bool) -> bytes:
    data = piece.data or (f"{piece.error}\r\n".encode() if piece.error else b"")
    return data if terminal or not data else framed("stderr" if piece.error else piece.stream, data)
