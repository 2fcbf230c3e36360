"""The embedded DNS server, run in the agent's event loop. It responds from the network tables, or forwards queries upstream.

Each task has its own limits on forwarded queries, TCP connections, and queries read before other tasks are served.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from stackd.base.ids import TaskId
from stackd.net.dns.resolver import error_response, resolve_query
from stackd.net.dns.sockets import PORT, DnsSockets, open_sockets
from stackd.net.dns.table import TaskDnsView
from stackd.net.dns.upstream import HostResolvers, ResolverAddress, UpstreamClient

_MAX_READS = 32
"""Maximum number of UDP queries read from one task before other tasks are served."""

_QUERY_BYTES = 4096

_MAX_PENDING = 100
"""Maximum number of pending forwarded queries per task. Each holds one of the agent's file descriptors."""

_MAX_CONNECTIONS = 16
_IDLE_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class UpstreamConfig:
    """Upstream DNS settings of a task, for names that aren't on its networks.

    The task's own `servers` are queried from its network namespace. If it has none, the host's resolvers are used when
    `use_host_resolvers` is set; otherwise such queries fail.
    """

    use_host_resolvers: bool = True
    servers: tuple[str, ...] = ()


class DnsServer:
    """The DNS server for all tasks of a node. Use it only from the event loop."""

    def __init__(self, resolvers: Callable[[], Sequence[ResolverAddress]] | None = None) -> None:
        """Create the server. `resolvers` returns the host's upstream resolvers, by default from /etc/resolv.conf."""
        self._host = UpstreamClient(resolvers or HostResolvers())
        self._handlers: dict[TaskId, _TaskHandler] = {}

    async def serve(
        self, task: TaskId, namespace: str, view: TaskDnsView, upstream_config: UpstreamConfig = UpstreamConfig()
    ) -> DnsSockets:
        """Open DNS sockets in a task's network `namespace` (a path such as /proc/PID/ns/net), and answer its queries from the
        names on its networks (`view`).

        Return the sockets, which the caller keeps so that a restarted daemon can serve them again. Raises OSError or NftFailed.
        """
        sockets = await asyncio.to_thread(open_sockets, namespace)
        await self.resume(task, sockets, view, upstream_config)
        return sockets

    async def resume(
        self, task: TaskId, sockets: DnsSockets, view: TaskDnsView, upstream_config: UpstreamConfig = UpstreamConfig()
    ) -> None:
        """Serve a task's DNS queries on existing sockets, such as those of a previous daemon. `forget` closes them."""
        self.forget(task)
        self._handlers[task] = handler = _TaskHandler(sockets, view, self._upstream(sockets, upstream_config))
        await handler.open()

    def forget(self, task: TaskId) -> None:
        """Stop answering a task's DNS queries and close its sockets, which would otherwise keep its network namespace alive. An
        unknown task is ignored.
        """
        if handler := self._handlers.pop(task, None):
            handler.close()

    def close(self) -> None:
        for task in list(self._handlers):
            self.forget(task)

    def _upstream(self, sockets: DnsSockets, upstream_config: UpstreamConfig) -> UpstreamClient | None:
        if upstream_config.servers:
            servers = [(address, PORT) for address in upstream_config.servers]
            return UpstreamClient(lambda: servers, beside=sockets.datagrams)
        return self._host if upstream_config.use_host_resolvers else None


class _TaskHandler:
    """Serves the DNS sockets of one task."""

    def __init__(self, sockets: DnsSockets, view: TaskDnsView, upstream: UpstreamClient | None) -> None:
        self._sockets = sockets
        self._view = view
        self._upstream = upstream
        self._pending: set[asyncio.Task[None]] = set()
        self._connections: set[asyncio.Task[None]] = set()
        self._accepting: asyncio.Server | None = None

    async def open(self) -> None:
        asyncio.get_running_loop().add_reader(self._sockets.datagrams, self._read)
        # In two steps, so that `close` has the server after a cancellation. A socket that is closed while the event loop
        # watches it leaves its number registered, and the next socket with that number is never read.
        self._accepting = await asyncio.start_server(self._serve_tcp, sock=self._sockets.stream, start_serving=False)
        await self._accepting.start_serving()

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._sockets.datagrams)
        if self._accepting is not None:
            self._accepting.close()
        for task in (*self._pending, *self._connections):
            task.cancel()
        self._sockets.close()

    def _read(self) -> None:
        for _ in range(_MAX_READS):
            try:
                query, client = self._sockets.datagrams.recvfrom(_QUERY_BYTES)
            except OSError:
                return  # no more queries are waiting
            response = resolve_query(query, self._view)
            if response is None:
                self._forward(query, client)
            elif response:
                self._send(response, client)

    def _send(self, response: bytes, client: Any) -> None:
        try:
            self._sockets.datagrams.sendto(response, client)
        except OSError:
            pass  # the task isn't reading its responses; it retries if it misses one

    def _forward(self, query: bytes, client: Any) -> None:
        if self._upstream is None or len(self._pending) >= _MAX_PENDING:
            self._send(error_response(query), client)
            return
        self._spawn(self._pending, self._query_upstream(self._upstream, query, client))

    async def _query_upstream(self, upstream: UpstreamClient, query: bytes, client: Any) -> None:
        self._send(await upstream.query(query) or error_response(query), client)

    @staticmethod
    def _spawn(tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    async def _serve_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve the queries of one TCP connection in sequence, until it closes or goes idle."""
        current = asyncio.current_task()
        assert current is not None
        self._connections.add(current)
        try:
            while len(self._connections) <= _MAX_CONNECTIONS:
                async with asyncio.timeout(_IDLE_SECONDS):
                    query = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
                response = await self._resolve_tcp(query)
                if not response:
                    break
                async with asyncio.timeout(_IDLE_SECONDS):
                    writer.write(len(response).to_bytes(2, "big") + response)
                    await writer.drain()
        except OSError, EOFError, TimeoutError:
            pass  # the connection was closed or timed out
        finally:
            self._connections.discard(current)
            writer.close()

    async def _resolve_tcp(self, query: bytes) -> bytes:
        response = resolve_query(query, self._view, stream=True)
        if response is None and self._upstream is not None:
            response = await self._upstream.query(query, stream=True)
        return error_response(query) if response is None else response
