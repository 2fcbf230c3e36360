"""Tests of embedded DNS for process tasks, including while the daemon is down."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.controller import ProcessController
from stackd.base.ids import NodeId
from stackd.base.time import SECOND
from stackd.net.desired_state import NetworkMember, NodeNetworks
from stackd.net.kernel.namespaces import inside
from stackd.spec.stack import ContainerSpec, NetworkAttachment, NetworkSpec, TaskSpec
from tests.support.builders.dns import a_network, a_service
from tests.support.hosts.process_host import ProcessHarness, assert_no_leaks, drive, joined, output_of, sh, until_logged

pytestmark = pytest.mark.needs("root", "net")

STAY = "echo up; sleep 100 & wait"


def on(
    script: str, alias: str, *, networks: tuple[str, ...] = ("back",), dns: tuple[str, ...] = (), **more: Any
) -> TaskContext:
    """Return a task on internal networks, so that unknown names are forwarded only to the servers in `dns`."""
    context = sh(script)
    spec = TaskSpec(
        container=ContainerSpec(image="x", command=context.spec.container.command, dns_servers=dns, **more),
        networks=tuple(NetworkAttachment(network=name, aliases=(alias,)) for name in networks),
    )
    return TaskContext(context.assignment, spec, {}, {name: NetworkSpec(name=name, internal=True) for name in networks})


def on_cluster(address: str) -> TaskContext:
    """Return a task with an address on the internal overlay network `front`."""
    context = joined(sh(STAY), {"front": address})
    return replace(context, networks={"front": NetworkSpec(name="front", internal=True)})


async def resolve(task: ProcessController, name: str, *, tcp: bool = False) -> list[str] | str:
    """Resolve `name` from inside the task and return the addresses, or the DNS error code."""
    namespace = f"/proc/{await task.pid()}/ns/net"
    send = dns.query.tcp if tcp else dns.query.udp
    query = dns.message.make_query(name, "A")
    answer = await asyncio.to_thread(inside, namespace, lambda: send(query, "127.0.0.11", timeout=20))
    if answer.rcode():
        return dns.rcode.to_text(answer.rcode())
    return sorted(str(item) for group in answer.answer for item in group)


def address_of(bench: ProcessHarness, context: TaskContext) -> str:
    record = bench.executor._host.directory(context.id).record()
    assert record is not None
    return record.address


@contextmanager
def a_resolver(address: str) -> Iterator[set[str]]:
    """Run a DNS server that resolves every name to 192.0.2.7, and yield the set of queried names."""
    asked: set[str] = set()
    done = threading.Event()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind((address, 53))
        listener.settimeout(0.1)

        def answer() -> None:
            while not done.is_set():
                try:
                    data, client = listener.recvfrom(4096)
                except TimeoutError:
                    continue
                message = dns.message.make_response(dns.message.from_wire(data))
                name = message.question[0].name
                asked.add(name.to_text(omit_final_dot=True))
                message.answer.append(dns.rrset.from_text(name, 5, "IN", "A", "192.0.2.7"))
                listener.sendto(message.to_wire(), client)

        thread = threading.Thread(target=answer)
        thread.start()
        try:
            yield asked
        finally:
            done.set()
            thread.join()


def test_tasks_resolve_each_other_through_the_libc_resolver(tmp_path: Path) -> None:
    look = "getent ahostsv4 db | head -1; cat /etc/resolv.conf /etc/hosts; echo seen; sleep 100 & wait"

    async def script(bench: ProcessHarness) -> None:
        db = on(STAY, "db", hostname="primary")
        await bench.running(db)
        web = await bench.running(on(look, "web"))
        said = await until_logged(web, "seen")
        assert said.split()[0] == address_of(bench, db)
        assert "nameserver 127.0.0.11" in said
        assert "ndots:0" in said
        assert "tasks." not in said
        for name in ("db", "tasks.db", "shop_db.back", "primary", db.assignment.name):
            expected = "shop_web" if name == "shop_db.back" else name  # all tasks in this test belong to one service
            assert address_of(bench, db) in await resolve(web, expected)

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_task_has_a_dns_record_only_while_it_runs(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        web = await bench.running(on(STAY, "web"))
        assert await resolve(web, "db") == "SERVFAIL"  # unknown name and no upstream server
        db = bench.controller(on(STAY, "db"))
        await db.prepare()
        assert await resolve(web, "db") == []
        await db.start()
        assert len(await resolve(web, "db")) == 1
        await db.stop()
        assert await resolve(web, "db") == []
        await db.remove()
        assert await resolve(web, "db") == "SERVFAIL"

    drive(tmp_path, script)


def test_stopping_task_is_removed_from_dns_but_can_still_resolve_names(tmp_path: Path) -> None:
    slow = "trap 'getent hosts db >/dev/null && echo found; until [ -e /tmp/go ]; do sleep 0.05; done; exit' TERM; echo up; "
    slow += "while :; do sleep 0.05; done"

    async def script(bench: ProcessHarness) -> None:
        db = await bench.running(on(STAY, "db"))
        web = await bench.running(on(slow, "web", stop_grace_ns=20 * SECOND))
        await until_logged(web, "up")
        assert len(await resolve(db, "web")) == 1
        stopping = asyncio.create_task(web.stop())
        await until_logged(web, "found")
        assert await resolve(db, "web") == []
        (Path(f"/proc/{await web.pid()}/root/tmp/go")).touch()
        await stopping

    drive(tmp_path, script)


def test_dns_keeps_working_during_and_after_a_daemon_restart(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = on(STAY, "db")
        await bench.running(context)
        gateway = str(bench.executor._host.network().gateway)
        with a_resolver(gateway) as asked:
            await names_are_known(bench, context, on(STAY, "web", dns=(gateway,)))
        assert asked == {"a.example", "b.example"}

    async def names_are_known(bench: ProcessHarness, context: TaskContext, asking: TaskContext) -> None:
        web = await bench.running(asking)
        await bench.executor.close()
        assert await resolve(web, "db") == [address_of(bench, context)]
        assert await resolve(web, "a.example") == ["192.0.2.7"]
        later = asyncio.create_task(resolve(web, "db", tcp=True))  # only the daemon serves TCP
        await asyncio.sleep(0.1)
        assert not later.done()
        await bench.restart_daemon()
        assert await later == await resolve(web, "db") == [address_of(bench, context)]
        assert await resolve(web, "b.example") == ["192.0.2.7"]
        await bench.running(on(STAY, "late"))
        assert len(await resolve(web, "late")) == 1

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_service_name_resolves_to_its_virtual_ip_on_an_overlay_network(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        web, client = on_cluster("10.0.0.2"), on_cluster("10.0.0.3")
        member = NetworkMember(task_id=web.id, node_id=NodeId("node"), slot=1, v4="10.0.0.2")
        front = a_network(a_service("shop", "web", member, v4="10.0.0.9"))
        bench.executor.networks.apply(NodeNetworks(generation=1, complete=True, networks=(front,)))
        asking = await bench.running(client)
        assert await resolve(asking, "web") == ["10.0.0.9"]
        assert await resolve(asking, "tasks.web") == []
        serving = await bench.running(web)
        assert await resolve(asking, "tasks.web") == ["10.0.0.2"]
        await serving.stop()
        assert await resolve(asking, "tasks.web") == []

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_virtual_ips_resolve_during_and_after_a_daemon_restart(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        client = on_cluster("10.0.0.3")
        front = a_network(a_service("shop", "web", v4="10.0.0.9"))
        bench.executor.networks.apply(NodeNetworks(generation=1, complete=True, networks=(front,)))
        asking = await bench.running(client)
        await bench.executor.close()
        assert await resolve(asking, "web") == ["10.0.0.9"]
        await bench.restart_daemon()
        assert await resolve(asking, "web", tcp=True) == ["10.0.0.9"]

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_task_that_uses_dns_and_exits_leaks_no_host_resources(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(on("until getent hosts web >/dev/null; do sleep 0.05; done; echo found", "web"))
        await task.wait()
        assert await output_of(task) == "found"

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)
