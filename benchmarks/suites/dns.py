"""Benchmark of the DNS server for tasks: `make bench NAME=dns`. Needs root and nftables.

The server runs in a task's network namespace, as it does under the agent, on a node that knows 1,000 services. Half of the
queries are for a service name and half for its three tasks. `dns_answers_per_s` is per CPU second of the server, so other load
on the machine doesn't affect it. `dns_p50_ms` is the latency of sequential queries. `dns_change_ms` is the time to update the
task addresses of one service.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.bridge.host_network import open_loopback
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService
from stackd.net.dns.server import DnsServer, UpstreamConfig
from stackd.net.dns.sockets import ADDRESS, PORT
from stackd.net.dns.table import DnsTable, TaskDnsView

SERVICES, TASKS = 1000, 3
QUERIES, SEQUENTIAL_QUERIES = 100_000, 5_000
WINDOW = 16
"""Number of DNS queries in flight during the throughput measurement."""


def main(arguments: Sequence[str]) -> int:
    """Run the DNS benchmark and print its figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--ask", nargs=2, type=int, metavar=("QUESTIONS", "WINDOW"), help="run as the DNS client (used internally)"
    )
    options = parser.parse_args(arguments)
    if options.ask:
        print(send_queries(*options.ask))
    else:
        holder = subprocess.Popen(["unshare", "--net", "sleep", "600"])
        try:
            asyncio.run(serve(Path(f"/proc/{holder.pid}/ns/net")))
        finally:
            holder.kill()
            holder.wait()
    return 0


async def serve(namespace: Path) -> None:
    names = DnsServer()
    try:
        while namespace.stat().st_ino == Path("/proc/self/ns/net").stat().st_ino:
            await asyncio.sleep(0.01)
        open_loopback(str(namespace))
        table = a_network()
        await names.serve(
            TaskId("client"), str(namespace), TaskDnsView("shop", (table,)), UpstreamConfig(use_host_resolvers=False)
        )
        await client(namespace, 1000, 1)
        median = await client(namespace, SEQUENTIAL_QUERIES, 1)
        before, start = time.process_time(), time.monotonic()
        await client(namespace, QUERIES, WINDOW)
        busy, wall = time.process_time() - before, time.monotonic() - start
        figure("dns_answers_per_s", QUERIES / busy, "1/s", by_the_clock=QUERIES / wall)
        figure("dns_p50_ms", median * 1000, "ms")
        figure(
            "dns_change_ms", statistics.median(time_service_change(table, number) for number in range(SERVICES)) * 1000, "ms"
        )
    finally:
        names.close()


async def client(namespace: Path, queries: int, window: int) -> float:
    """Run the DNS client in the namespace, and return the median response time in seconds."""
    command = [
        "nsenter",
        f"--net={namespace}",
        sys.executable,
        "-m",
        "benchmarks.suites.dns",
        "--ask",
        str(queries),
        str(window),
    ]
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    output, _ = await process.communicate()
    if process.returncode:
        raise SystemExit("the DNS client failed")
    return float(output)


def send_queries(queries: int, window: int) -> float:
    """Send DNS queries with `window` of them in flight, and return the median response time in seconds."""
    messages = [encode_query(b"\x05web%02d" % number) for number in range(50)]
    messages += [encode_query(b"\x05tasks\x05web%02d" % number) for number in range(50)]
    latencies = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect((ADDRESS, PORT))
        client.settimeout(5)
        sent = [time.perf_counter()] * window
        for number in range(window):
            client.send(messages[number])
        for number in range(queries):
            client.recv(512)
            now = time.perf_counter()
            latencies.append(now - sent[number % window])
            sent[number % window] = now
            client.send(messages[number % len(messages)])
    return statistics.median(latencies)


def encode_query(name: bytes) -> bytes:
    return b"\0\1\1\0\0\1\0\0\0\0\0\0" + name + b"\0\0\1\0\1"


def a_network() -> DnsTable:
    table = DnsTable()
    table.apply(DesiredNetwork(id=NetworkId("front"), name="front", services=tuple(map(a_service, range(SERVICES)))))
    return table


def time_service_change(table: DnsTable, number: int) -> float:
    """Change the task addresses of one service, and return the elapsed seconds."""
    changed = a_service(number, first=TASKS + 1)
    start = time.perf_counter()
    table.put(changed)
    return time.perf_counter() - start


def a_service(number: int, *, first: int = 1) -> NetworkService:
    address_suffix = f"{number >> 8}.{number & 255}"
    name = f"web{number:02d}"
    members = tuple(
        NetworkMember(
            task_id=TaskId(f"{name}{slot}".ljust(25, "0")), node_id=NodeId("node"), slot=slot, v4=f"10.{slot}.{address_suffix}"
        )
        for slot in range(first, first + TASKS)
    )
    return NetworkService(
        id=ServiceId(name), name=f"shop_{name}", stack="shop", aliases=(name,), v4=f"10.0.{address_suffix}", members=members
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
