"""The embedded DNS server inside a network namespace, with forwarding to fake upstream resolvers."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest

from stackd.base.ids import TaskId
from stackd.net.bridge.host_network import open_loopback
from stackd.net.dns import upstream
from stackd.net.dns.server import DnsServer, UpstreamConfig
from stackd.net.dns.table import TaskDnsView
from stackd.net.dns.upstream import ResolverAddress
from stackd.net.kernel.namespaces import inside
from tests.support.builders.dns import a_service, a_table

pytestmark = pytest.mark.needs("root", "net")

TASK = TaskId("task")
VIEW = TaskDnsView("shop", (a_table(a_service("shop", "web", *(f"10.0.1.{slot}" for slot in range(1, 101)), v4="10.0.0.9")),))
CLOSED: ResolverAddress = ("127.0.0.1", 1)


@contextmanager
def a_namespace() -> Iterator[str]:
    holder = subprocess.Popen(["unshare", "--net", "sleep", "120"])
    namespace, own = f"/proc/{holder.pid}/ns/net", "/proc/self/ns/net"
    try:
        deadline = time.monotonic() + 10
        while Path(namespace).stat().st_ino == Path(own).stat().st_ino:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        open_loopback(namespace)
        yield namespace
    finally:
        holder.kill()
        holder.wait()


class FakeResolver(asyncio.DatagramProtocol):
    """A fake upstream that resolves every name to 192.0.2.7. With `truncates`, its UDP responses are truncated."""

    def __init__(self, *, truncates: bool = False, code: int = 0) -> None:
        self.truncates, self.code, self.queries = truncates, code, 0
        self.clients: set[tuple[str, int]] = set()
        self.ids: set[int] = set()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, client: tuple[str, int]) -> None:
        self.queries += 1
        self.clients.add(client)
        self.ids.add(int.from_bytes(data[:2], "big"))
        self.transport.sendto(self.answer(data, whole=not self.truncates), client)

    def answer(self, data: bytes, *, whole: bool) -> bytes:
        message = dns.message.make_response(dns.message.from_wire(data))
        message.set_rcode(self.code)
        if whole and not self.code:
            message.answer.append(dns.rrset.from_text(message.question[0].name, 5, "IN", "A", "192.0.2.7"))
        elif not whole:
            message.flags |= dns.flags.TC
        return message.to_wire()

    async def serve_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        question = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        answer = self.answer(question, whole=True)
        writer.write(len(answer).to_bytes(2, "big") + answer)
        writer.close()


@asynccontextmanager
async def running_resolver(resolver: FakeResolver) -> AsyncIterator[ResolverAddress]:
    server = await asyncio.start_server(resolver.serve_tcp, "127.0.0.1", 0)
    address = server.sockets[0].getsockname()
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: resolver, local_addr=address)
    async with server:
        yield address
    transport.close()


Ask = Callable[..., Awaitable[dns.message.Message]]


def run_with_dns_server(script: Callable[[Ask], Awaitable[None]], *servers: ResolverAddress, no_upstream: bool = False) -> None:
    """Run `script` with a DNS server for a new namespace. The script gets a function that sends queries as the task would."""

    async def main() -> None:
        with a_namespace() as namespace:
            names = DnsServer(lambda: servers)
            await names.serve(TASK, namespace, VIEW, UpstreamConfig(use_host_resolvers=not no_upstream))

            async def ask(name: str, kind: str = "A", *, tcp: bool = False) -> dns.message.Message:
                query = dns.message.make_query(name, kind)
                send = dns.query.tcp if tcp else dns.query.udp
                return await asyncio.to_thread(inside, namespace, lambda: send(query, "127.0.0.11", timeout=20))

            ask.namespace = namespace  # type: ignore[attr-defined]
            try:
                await script(ask)
            finally:
                names.close()

    asyncio.run(main())


def addresses(message: dns.message.Message) -> list[str]:
    return [str(item) for group in message.answer for item in group]


def test_dns_server_responds_over_udp_and_tcp() -> None:
    async def script(ask: Ask) -> None:
        assert addresses(await ask("web")) == addresses(await ask("web", tcp=True)) == ["10.0.0.9"]
        assert (await ask("tasks.web")).flags & dns.flags.TC
        assert len(addresses(await ask("tasks.web", tcp=True))) == 100

    run_with_dns_server(script)


def test_dns_server_replaces_a_tasks_sockets_when_dns_is_set_up_for_it_a_second_time() -> None:
    async def main() -> None:
        with a_namespace() as namespace:
            names = DnsServer(lambda: ())
            query = dns.message.make_query("web", "A")
            for address in ("10.0.0.2", "10.0.0.3"):
                await names.serve(TASK, namespace, TaskDnsView("shop", (a_table(a_service("shop", "web", address)),)))
                answer = await asyncio.to_thread(inside, namespace, lambda: dns.query.udp(query, "127.0.0.11", timeout=20))
                assert addresses(answer) == [address]
            names.close()

    asyncio.run(main())


def test_dns_server_still_works_when_the_task_listens_on_port_53() -> None:
    async def script(ask: Ask) -> None:
        with inside(ask.namespace, lambda: socket.create_server(("0.0.0.0", 53))):
            assert addresses(await ask("web", tcp=True)) == ["10.0.0.9"]

    run_with_dns_server(script)


def test_dns_server_forwards_each_query_with_a_new_source_port_and_id() -> None:
    async def main() -> None:
        resolver = FakeResolver()

        async def script(ask: Ask) -> None:
            for _ in range(4):
                assert addresses(await ask("a.example")) == ["192.0.2.7"]
            assert addresses(await ask("a.example", tcp=True)) == ["192.0.2.7"]

        async with running_resolver(resolver) as server:
            await asyncio.to_thread(run_with_dns_server, script, server)
        assert resolver.queries >= 5  # a busy machine may cause retries
        assert min(len(resolver.clients), len(resolver.ids)) >= resolver.queries - 1  # two may be equal by chance

    asyncio.run(main())


def test_dns_server_retries_a_truncated_upstream_response_over_tcp_for_tcp_clients() -> None:
    async def main() -> None:
        async def script(ask: Ask) -> None:
            assert (await ask("a.example")).flags & dns.flags.TC
            assert addresses(await ask("a.example", tcp=True)) == ["192.0.2.7"]

        async with running_resolver(FakeResolver(truncates=True)) as server:
            await asyncio.to_thread(run_with_dns_server, script, server)

    asyncio.run(main())


def test_dns_server_tries_the_next_upstream_when_one_is_down_or_refuses() -> None:
    async def main() -> None:
        async def script(ask: Ask) -> None:
            assert addresses(await ask("a.example")) == ["192.0.2.7"]

        async with (
            running_resolver(FakeResolver(code=dns.rcode.REFUSED)) as refusing,
            running_resolver(FakeResolver()) as server,
        ):
            await asyncio.to_thread(run_with_dns_server, script, CLOSED, refusing, server)

    asyncio.run(main())


def test_dns_server_returns_servfail_when_the_upstream_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upstream, "TRY_SECONDS", 0.2)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))

        async def script(ask: Ask) -> None:
            assert (await ask("a.example")).rcode() == dns.rcode.SERVFAIL
            assert addresses(await ask("web")) == ["10.0.0.9"]

        run_with_dns_server(script, silent.getsockname())


def test_dns_server_returns_servfail_for_external_names_when_forwarding_is_disabled() -> None:
    async def script(ask: Ask) -> None:
        assert (await ask("a.example")).rcode() == dns.rcode.SERVFAIL
        assert (await ask("a.example", tcp=True)).rcode() == dns.rcode.SERVFAIL
        assert addresses(await ask("web")) == ["10.0.0.9"]

    run_with_dns_server(script, no_upstream=True)
