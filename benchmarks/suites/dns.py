"""How fast tasks' questions for names are answered: `make bench NAME=dns`. Needs root and nftables.

A task's network namespace is served as the agent does it, on a node that knows 1,000 services. Half of the questions are for a
service, half for its three tasks. `dns_answers_per_s` is per second that the answering process had a core, so other work on the
machine doesn't count; `dns_p50_ms` is what a client sees who asks one thing after the other; `dns_change_ms` is how long it
takes to note that the tasks of one service have other addresses.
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
from stackd.net.desired_state import Member, NetworkIntent, NetworkService
from stackd.net.dns.server import Elsewhere, NameServer
from stackd.net.dns.sockets import ADDRESS, PORT
from stackd.net.dns.table import NetworkTable, TaskView

SERVICES, TASKS = 1000, 3
QUESTIONS, ONE_BY_ONE = 100_000, 5_000
WINDOW = 16
"""How many questions are on their way at once."""


def main(arguments: Sequence[str]) -> int:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ask", nargs=2, type=int, metavar=("QUESTIONS", "WINDOW"), help="be the client")
    options = parser.parse_args(arguments)
    if options.ask:
        print(ask(*options.ask))
    else:
        holder = subprocess.Popen(["unshare", "--net", "sleep", "600"])
        try:
            asyncio.run(serve(Path(f"/proc/{holder.pid}/ns/net")))
        finally:
            holder.kill()
            holder.wait()
    return 0


async def serve(namespace: Path) -> None:
    names = NameServer()
    try:
        while namespace.stat().st_ino == Path("/proc/self/ns/net").stat().st_ino:
            await asyncio.sleep(0.01)
        open_loopback(str(namespace))
        table = a_network()
        await names.serve(TaskId("client"), str(namespace), TaskView("shop", (table,)), Elsewhere(reaches_out=False))
        await client(namespace, 1000, 1)
        median = await client(namespace, ONE_BY_ONE, 1)
        before, start = time.process_time(), time.monotonic()
        await client(namespace, QUESTIONS, WINDOW)
        busy, wall = time.process_time() - before, time.monotonic() - start
        figure("dns_answers_per_s", QUESTIONS / busy, "1/s", by_the_clock=QUESTIONS / wall)
        figure("dns_p50_ms", median * 1000, "ms")
        figure("dns_change_ms", statistics.median(change(table, number) for number in range(SERVICES)) * 1000, "ms")
    finally:
        names.close()


async def client(namespace: Path, questions: int, window: int) -> float:
    """Let a process in the namespace ask; the median time of an answer, in seconds."""
    command = [
        "nsenter",
        f"--net={namespace}",
        sys.executable,
        "-m",
        "benchmarks.suites.dns",
        "--ask",
        str(questions),
        str(window),
    ]
    asking = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
    output, _ = await asking.communicate()
    if asking.returncode:
        raise SystemExit("the client failed")
    return float(output)


def ask(questions: int, window: int) -> float:
    """Ask, with `window` questions on their way; the median time of an answer, in seconds."""
    messages = [a_question(b"\x05web%02d" % number) for number in range(50)]
    messages += [a_question(b"\x05tasks\x05web%02d" % number) for number in range(50)]
    taken = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect((ADDRESS, PORT))
        client.settimeout(5)
        sent = [time.perf_counter()] * window
        for number in range(window):
            client.send(messages[number])
        for number in range(questions):
            client.recv(512)
            now = time.perf_counter()
            taken.append(now - sent[number % window])
            sent[number % window] = now
            client.send(messages[number % len(messages)])
    return statistics.median(taken)


def a_question(name: bytes) -> bytes:
    return b"\0\1\1\0\0\1\0\0\0\0\0\0" + name + b"\0\0\1\0\1"


def a_network() -> NetworkTable:
    table = NetworkTable()
    table.apply(NetworkIntent(id=NetworkId("front"), name="front", services=tuple(map(a_service, range(SERVICES)))))
    return table


def change(table: NetworkTable, number: int) -> float:
    """Give the tasks of a service other addresses; the seconds that it takes."""
    changed = a_service(number, first=TASKS + 1)
    start = time.perf_counter()
    table.put(changed)
    return time.perf_counter() - start


def a_service(number: int, *, first: int = 1) -> NetworkService:
    place = f"{number >> 8}.{number & 255}"
    name = f"web{number:02d}"
    members = tuple(
        Member(task_id=TaskId(f"{name}{slot}".ljust(25, "0")), node_id=NodeId("node"), slot=slot, v4=f"10.{slot}.{place}")
        for slot in range(first, first + TASKS)
    )
    return NetworkService(
        id=ServiceId(name), name=f"shop_{name}", stack="shop", aliases=(name,), v4=f"10.0.{place}", members=members
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
