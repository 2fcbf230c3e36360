"""`stackd stats`: show the resource usage of tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import click
import msgspec

from stackd.api.agent.task_request import TaskRequest
from stackd.api.control.service import TASKS, ListRequest
from stackd.api.views import TaskView
from stackd.base.errors import StackdError
from stackd.cli.commands.tasks.requests import request_task
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import list_document, table

_MAX_CONCURRENCY = 16
"""Maximum number of tasks queried concurrently."""

_HEADERS = ("TASK", "NODE", "CPU", "MEMORY", "LIMIT", "RECEIVED", "SENT", "READ", "WRITTEN", "THREADS")
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")
_STEP = 1024
_TEN = 10
_CACHES = ("inactive_file", "total_inactive_file")
"""Memory stats for reclaimable page cache (cgroup v2 and v1), which is subtracted from the usage."""


class TaskStats(msgspec.Struct, frozen=True, kw_only=True):
    """Resource usage of one task. A `cpu_percent` of 100 is one CPU. I/O counters are totals since the task started."""

    task: str
    node: str
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    received_bytes: int
    sent_bytes: int
    read_bytes: int
    written_bytes: int
    threads: int


@click.command("stats", epilog=example("stackd stats shop_web", "stackd stats shop_web shop_db -o json"))
@click.argument("names", nargs=-1, required=True, metavar="SERVICE...")
@output_option("table", "json")
@host_option
@pass_invocation
def stats(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Show the resource usage of services' tasks.

    Shows CPU, memory, network and disk usage for running tasks on all nodes. For a task without a memory limit, the limit is
    the node's memory. Use `watch stackd stats SERVICE` for continuous updates.
    """
    with invocation.daemon() as daemon:
        tasks = [
            task
            for name in dict.fromkeys(names)
            for task in daemon.call(TASKS, ListRequest(service=name, history=False)).items
            if task.state == "running"
        ]
        with ThreadPoolExecutor(_MAX_CONCURRENCY) as pool:  # each request takes a second
            responses = list(pool.map(lambda task: _fetch_stats(daemon, task), tasks))
    found = [one for one in responses if isinstance(one, TaskStats)]
    if invocation.as_json:
        click.echo(list_document("TaskStats", found))
    else:
        click.echo(table(_HEADERS, map(_row, found)))
    for task, response in zip(tasks, responses, strict=True):
        if isinstance(response, StackdError):
            click.echo(f"{task.name}: {response.message}", err=True)
    if tasks and not found:
        raise next(response for response in responses if isinstance(response, StackdError))


def _fetch_stats(daemon: Daemon, task: TaskView) -> TaskStats | StackdError:
    try:
        with request_task(daemon, task.id, TaskRequest("GET", "stats", {"stream": "0"})) as response:
            response.head()
            data = msgspec.json.decode(b"".join(response.body()))
    except StackdError as error:
        return error
    return parse_stats(task.name, task.node, data)


def parse_stats(task: str, node: str, data: Mapping[str, Any]) -> TaskStats:
    """Convert a Docker API stats response to TaskStats. CPU usage is measured since the previous sample."""
    now, before, memory = data["cpu_stats"], data["precpu_stats"], data["memory_stats"]
    used = now["cpu_usage"]["total_usage"] - before["cpu_usage"]["total_usage"]
    passed = now.get("system_cpu_usage", 0) - before.get("system_cpu_usage", 0)
    processors = now.get("online_cpus") or len(now["cpu_usage"].get("percpu_usage") or ()) or 1
    details = memory.get("stats") or {}
    cache = next((details[name] for name in _CACHES if name in details), 0)
    networks = (data.get("networks") or {}).values()
    return TaskStats(
        task=task,
        node=node,
        cpu_percent=round(100 * processors * used / passed, 1) if passed > 0 else 0.0,
        memory_bytes=max(0, memory.get("usage", 0) - cache),
        memory_limit_bytes=memory.get("limit", 0),
        received_bytes=sum(one["rx_bytes"] for one in networks),
        sent_bytes=sum(one["tx_bytes"] for one in networks),
        read_bytes=_block_io_bytes(data, "read"),
        written_bytes=_block_io_bytes(data, "write"),
        threads=(data.get("pids_stats") or {}).get("current", 0),
    )


def _block_io_bytes(data: Mapping[str, Any], operation: str) -> int:
    rows = (data.get("blkio_stats") or {}).get("io_service_bytes_recursive") or ()
    return sum(row["value"] for row in rows if row["op"].lower() == operation)


def _row(one: TaskStats) -> Sequence[str]:
    sizes = (
        one.memory_bytes,
        one.memory_limit_bytes,
        one.received_bytes,
        one.sent_bytes,
        one.read_bytes,
        one.written_bytes,
    )
    return (one.task, one.node, f"{one.cpu_percent:.1f}%", *map(size_text, sizes), str(one.threads))


def size_text(size: float) -> str:
    """Format a size in binary units, such as `1.5 MiB` or `20 MiB`."""
    step = 0
    while size >= _STEP and step < len(_UNITS) - 1:
        size, step = size / _STEP, step + 1
    return f"{size:.0f} {_UNITS[step]}" if not step or size >= _TEN else f"{size:.1f} {_UNITS[step]}"
