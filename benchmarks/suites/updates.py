"""Benchmark of rolling updates under load: `make bench NAME=updates`. Exits with 1 if a request fails.

Three web servers on one node are replaced repeatedly. Clients send requests to the published port and, from a task of the same
stack, to the service name. Servers that exit immediately on SIGTERM get a new connection for each request. Servers that shut
down gracefully get keep-alive connections. Needs root and nftables, and takes several minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.support.figures import figure
from tests.support.hosts.node import RunningNode, free_port, running_node

PROGRAMS = Path(__file__).parents[2] / "tests" / "support"

STACK = """\
name: shop
x-stackd: {{executor: process, drain_time: 10s}}  # a busy machine may need more than the default second to respond
services:
  web:
    image: host
    command: [python3, /programs/servers/page_server.py, "80", {farewell}]
    volumes: ["{programs}:/programs:ro"]
    labels: {{release: "{release}"}}
    ports: ["{port}:80"]
    deploy:
      replicas: 3
      update_config: {{order: {order}, monitor: 100ms}}
  client:
    image: host
    command: [python3, /programs/clients/page_clients.py, web, "80", {connections}, /counts/inside]
    volumes: ["{programs}:/programs:ro", "{counts}:/counts"]
    deploy:
      update_config: {{monitor: 100ms}}
    depends_on: [web]
"""


class UpdateScenario(NamedTuple):
    """An update scenario. `connections` is "new" or "kept" (keep-alive); `farewell` is the server's shutdown, "abrupt" or
    "graceful".
    """

    order: str
    connections: str
    farewell: str


SCENARIOS = (
    UpdateScenario("start-first", "new", "abrupt"),
    UpdateScenario("stop-first", "new", "abrupt"),
    UpdateScenario("start-first", "kept", "graceful"),
    UpdateScenario("stop-first", "kept", "graceful"),
)


class Outcome(NamedTuple):
    """Request counts of one scenario. `failed` has the client's location and the error for each failed request."""

    updates: int
    answered: int
    connections: int
    failed: tuple[str, ...]


def update_under_load(node: RunningNode, kind: UpdateScenario, requests: int) -> Outcome:
    """Update the service repeatedly until the client in the stack and the client on the host have each completed half of
    `requests`.
    """
    port, file = free_port(), node.home / "shop.yaml"
    counts = node.home / "counts"
    counts.mkdir(exist_ok=True)
    settings = {"programs": PROGRAMS, "port": port, "counts": counts, **kind._asdict()}
    count_files = {name: counts / name for name in ("inside", "outside")}
    for path in count_files.values():
        path.unlink(missing_ok=True)
    updates = 0
    _apply(node, file, STACK.format(release=updates, **settings))
    with _host_clients(port, kind.connections, count_files["outside"]):
        node.eventually(
            lambda: all(_counts(path)["answered"] > 20 for path in count_files.values()), "both clients get responses"
        )
        # The client task may start before the servers listen, so only failures from here on count.
        failed_before = {name: len(_counts(path)["failed"]) for name, path in count_files.items()}
        while not updates or min(_counts(path)["answered"] for path in count_files.values()) < requests / 2:
            updates += 1
            _apply(node, file, STACK.format(release=updates, **settings))
        found = {name: _counts(path) for name, path in count_files.items()}
    node.cli("stack", "rm", "shop")  # otherwise the next scenario's clients would reach these servers
    return Outcome(
        updates,
        sum(one["answered"] for one in found.values()),
        sum(one["connections"] for one in found.values()),
        tuple(f"{name}: {error}" for name, one in found.items() for error in one["failed"][failed_before[name] :]),
    )


def _apply(node: RunningNode, file: Path, text: str) -> None:
    file.write_text(text)
    done = node.cli("apply", "-f", file)
    if done.code:
        raise RuntimeError(f"{done.out}{done.err}{node.report()}")


@contextlib.contextmanager
def _host_clients(port: int, connections: str, file: Path) -> Iterator[None]:
    """Run HTTP clients on the host for the duration of the block."""
    command = (sys.executable, PROGRAMS / "clients" / "page_clients.py", "127.0.0.1", str(port), connections, file)
    with subprocess.Popen(command) as clients:
        try:
            yield
        finally:
            clients.kill()


def _counts(file: Path) -> dict[str, Any]:
    if not file.exists():
        return {"answered": 0, "connections": 0, "failed": []}
    counts: dict[str, Any] = json.loads(file.read_text())
    return counts


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=updates", description=__doc__)
    parser.add_argument(
        "--requests", type=int, default=20_000, help="number of requests for each scenario (default: %(default)s)"
    )
    options = parser.parse_args(arguments)
    failures: list[str] = []
    with running_node("process") as node:
        for kind in SCENARIOS:
            outcome = update_under_load(node, kind, options.requests)
            name = f"requests_failed_{kind.order.replace('-', '_')}_{kind.connections}"
            more = {"answered": outcome.answered, "connections": outcome.connections, "updates": outcome.updates}
            figure(name, len(outcome.failed), "requests", **more)
            failures += outcome.failed
    for failure in failures[:20]:
        print(failure, file=sys.stderr)
    return int(bool(failures))
