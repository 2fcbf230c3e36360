"""The embedded DNS server, run in the agent's event loop. It responds from the network tables, or forwards queries upstream.

Each task has its own limits on forwarded queries, TCP connections, and queries read before other tasks are served.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from stackd.base.ids import TaskId
from stackd.net.dns.resolver import answer, failure
from stackd.net.dns.sockets import PORT, Sockets, open_sockets
from stackd.net.dns.table import TaskView
from stackd.net.dns.upstream import HostResolvers, Server, Upstream

_TURN = 32
"""Maximum number of UDP queries read from one task before other tasks are served."""

_QUESTION_BYTES = 4096

_UNDER_WAY = 100
"""Maximum number of pending forwarded queries per task. Each holds one of the agent's file descriptors."""

_CONVERSATIONS = 16
_IDLE_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class Elsewhere:
    """Upstream DNS settings of a task, for names that aren't on its networks.

    The task's own `servers` are queried from its network namespace. If it has none, the host's resolvers are used when
    `use_host_resolvers` is set; otherwise such queries fail.
    """

    reaches_out: bool = True
    servers: tuple[str, ...] = ()


class NameServer:
    """The DNS server for all tasks of a node. Use it only from the event loop."""

    def __init__(self, resolvers: Callable[[], Sequence[Server]] | None = None) -> None:
        """Create the server. `resolvers` returns the host's upstream resolvers, by default from /etc/resolv.conf."""
        self._host = Upstream(resolvers or HostResolvers())
        self._desks: dict[TaskId, _Desk] = {}

    async def serve(self, task: TaskId, namespace: str, view: TaskView, elsewhere: Elsewhere = Elsewhere()) -> Sockets:
        """Start serving DNS from `view` to the task in `namespace` (a path such as /proc/PID/ns/net).

        Return the sockets, which the caller keeps for a later `resume`. Raises OSError or NftFailed.
        """
        sockets = await asyncio.to_thread(open_sockets, namespace)
        await self.resume(task, sockets, view, elsewhere)
        return sockets

    async def resume(self, task: TaskId, sockets: Sockets, view: TaskView, elsewhere: Elsewhere = Elsewhere()) -> None:
        """Serve a task on existing sockets, such as those of a previous daemon. `forget` closes them."""
        self.forget(task)
        self._desks[task] = desk = _Desk(sockets, view, self._upstream(sockets, elsewhere))
        await desk.open()

    def forget(self, task: TaskId) -> None:
        """Stop serving a task, if it is known. Until then, its sockets keep its network namespace alive."""
        if desk := self._desks.pop(task, None):
            desk.close()

    def close(self) -> None:
        for task in list(self._desks):
            self.forget(task)

    def _upstream(self, sockets: Sockets, elsewhere: Elsewhere) -> Upstream | None:
        if elsewhere.servers:
            servers = [(address, PORT) for address in elsewhere.servers]
            return Upstream(lambda: servers, beside=sockets.datagrams)
        return self._host if elsewhere.reaches_out else None


class _Desk:
    """Serves the DNS sockets of one task."""

    def __init__(self, sockets: Sockets, view: TaskView, upstream: Upstream | None) -> None:
        self._sockets = sockets
        self._view = view
        self._upstream = upstream
        self._under_way: set[asyncio.Task[None]] = set()
        self._conversations: set[asyncio.Task[None]] = set()
        self._accepting: asyncio.Server | None = None

    async def open(self) -> None:
        asyncio.get_running_loop().add_reader(self._sockets.datagrams, self._read)
        self._accepting = await asyncio.start_server(self._converse, sock=self._sockets.stream)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._sockets.datagrams)
        if self._accepting is not None:
            self._accepting.close()
        for task in (*self._under_way, *self._conversations):
            task.cancel()
        self._sockets.close()

    def _read(self) -> None:
        for _ in range(_TURN):
            try:
                question, client = self._sockets.datagrams.recvfrom(_QUESTION_BYTES)
            except OSError:
                return  # no more queries are waiting
            said = answer(question, self._view)
            if said is None:
                self._forward(question, client)
            elif said:
                self._send(said, client)

    def _send(self, said: bytes, client: Any) -> None:
        try:
            self._sockets.datagrams.sendto(said, client)
        except OSError:
            pass  # the task isn't reading its responses; it retries if it misses one

    def _forward(self, question: bytes, client: Any) -> None:
        if self._upstream is None or len(self._under_way) >= _UNDER_WAY:
            self._send(failure(question), client)
            return
        self._keep(self._under_way, self._ask(self._upstream, question, client))

    async def _ask(self, upstream: Upstream, question: bytes, client: Any) -> None:
        self._send(await upstream.ask(question) or failure(question), client)

    @staticmethod
    def _keep(where: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        where.add(task)
        task.add_done_callback(where.discard)

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve the queries of one TCP connection in sequence, until it closes or goes idle."""
        me = asyncio.current_task()
        assert me is not None
        self._conversations.add(me)
        try:
            while len(self._conversations) <= _CONVERSATIONS:
                async with asyncio.timeout(_IDLE_SECONDS):
                    question = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
                said = await self._answer_whole(question)
                if not said:
                    break
                async with asyncio.timeout(_IDLE_SECONDS):
                    writer.write(len(said).to_bytes(2, "big") + said)
                    await writer.drain()
        except (OSError, EOFError, TimeoutError):
            pass  # the connection was closed or timed out
        finally:
            self._conversations.discard(me)
            writer.close()

    async def _answer_whole(self, question: bytes) -> bytes:
        said = answer(question, self._view, stream=True)
        if said is None and self._upstream is not None:
            said = await self._upstream.ask(question, stream=True)
        return failure(question) if said is None else said
