"""The agent's connection to the leader: the handshake, timeouts and reconnecting.

Each session opens with `Hello` and `Welcome`. Any error ends the session, and the next one starts from scratch.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

from stackd.agent.tasks.task_set import OutOfSequence
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, Hello, SessionMessage, Welcome
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable, first_error
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import SECOND, Duration
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

BACKOFF_FIRST_SECONDS = 0.1
BACKOFF_MAX_SECONDS = 8.0
"""Bounds of the exponential backoff between connection attempts (semantics 17). Each delay is randomly shortened by up to half,
so that nodes don't all reconnect at once.
"""

WELCOME_TIMEOUT_SECONDS = 10.0
"""Timeout for the manager's response to the agent's first message on a new connection (`Hello`)."""

SILENT_HEARTBEATS = 3
"""Number of heartbeat periods without any message after which the session is closed. The manager is either down, or has dropped
the session without closing the connection.
"""

Connect = Callable[[], Awaitable[Stream[FromManager, FromAgent]]]
"""Opens a stream to the leader. Raises StackdError if there is none."""


class SessionHandler(Protocol):
    """The content of a connection's sessions."""

    async def hello(self) -> Hello: ...

    def on_welcome(self, welcome: Welcome) -> None: ...

    def on_refusal(self, goodbye: Goodbye) -> None: ...

    def serve(
        self, stream: Stream[FromManager, FromAgent], heartbeat: Duration, group: asyncio.TaskGroup
    ) -> Callable[[SessionMessage], Awaitable[None]]:
        """Start a session's senders in `group`, and return the function that handles the leader's messages."""
        ...

    def on_disconnect(self) -> None: ...


class LeaderConnection:
    """Keeps a session with the leader open. `on_goodbye` receives the message with which a manager refuses or ends one."""

    def __init__(self, node_id: NodeId, connect: Connect, entropy: Entropy, on_goodbye: Callable[[Goodbye], None]) -> None:
        self.disconnect_reason = "not connected yet"
        """The reason why the agent has no session with a manager, or "" while it has one."""
        self._node_id = node_id
        self._connect = connect
        self._on_goodbye = on_goodbye
        self._backoff = Backoff(BACKOFF_FIRST_SECONDS, BACKOFF_MAX_SECONDS, lambda: 1 - entropy.getrandbits(16) / 2**16)

    def is_connected(self) -> bool:
        return not self.disconnect_reason

    async def run(self, handler: SessionHandler) -> None:
        """Run one session after another, until cancelled."""
        while True:
            self.disconnect_reason = await self._run_session(handler)
            handler.on_disconnect()
            log.info("no manager connection: node=%s reason=%s", self._node_id, self.disconnect_reason)
            await asyncio.sleep(self._backoff.next_delay())

    async def _run_session(self, handler: SessionHandler) -> str:
        """Run one session and return why it ended. Errors are returned, not raised, so that the caller reconnects."""
        try:
            stream = await self._connect()
            try:
                welcome = await self._handshake(stream, handler)
                self._backoff.reset()
                self.disconnect_reason = ""
                return await self._serve(stream, welcome.heartbeat_ns, handler)
            finally:
                await stream.close()
        except StackdError as error:
            return error.message
        except Exception as exc:
            log.exception("session failed unexpectedly: node=%s", self._node_id)
            return f"internal error: {type(exc).__name__}"

    async def _handshake(self, stream: Stream[FromManager, FromAgent], handler: SessionHandler) -> Welcome:
        await stream.send(await handler.hello())
        match response := await _receive(stream, WELCOME_TIMEOUT_SECONDS):
            case Welcome():
                handler.on_welcome(response)
                return response
            case Goodbye():
                handler.on_refusal(response)
                raise self._handle_goodbye(response)
            case _:
                raise OutOfSequence("the manager's first message was not Welcome")

    async def _serve(self, stream: Stream[FromManager, FromAgent], heartbeat: Duration, handler: SessionHandler) -> str:
        """Pass the leader's messages to the handler until the stream or one of the handler's tasks fails. Return the reason."""
        reason = "the session has ended"
        try:
            async with asyncio.TaskGroup() as group:
                handle = handler.serve(stream, heartbeat, group)
                while True:
                    message = await _receive(stream, SILENT_HEARTBEATS * heartbeat / SECOND)
                    if isinstance(message, Goodbye):
                        raise self._handle_goodbye(message)
                    if isinstance(message, Welcome):
                        raise OutOfSequence("the manager sent Welcome twice")
                    await handle(message)
        except* StackdError as errors:
            reason = first_error(errors).message
        _propagate_cancellation()
        return reason

    def _handle_goodbye(self, goodbye: Goodbye) -> StreamClosed:
        """Handle a manager's Goodbye, and return the error that ends the session. A redirect to the leader resets the
        backoff.
        """
        if goodbye.leader:
            self._backoff.reset()
        self._on_goodbye(goodbye)
        return StreamClosed(goodbye.reason)


async def _receive(stream: Stream[FromManager, FromAgent], silence_seconds: float) -> FromManager:
    try:
        async with asyncio.timeout(silence_seconds):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable("agent.manager.silent", "timed out waiting for the manager") from None


def _propagate_cancellation() -> None:
    """Raise CancelledError if the current task is being cancelled.

    If a child fails just as its TaskGroup is cancelled, the group raises the failure and drops the cancellation. This happens
    when the manager sends Goodbye while the daemon shuts down.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError
