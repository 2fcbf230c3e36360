"""`stackd stats`: show the resource usage of services and their tasks."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Iterator, Mapping, Sequence

import click
import msgspec

from stackd.api.control.stats import ServiceUsage, TaskStats, UnmeasuredTask
from stackd.api.views import API_VERSION
from stackd.base.errors import StackdError
from stackd.cli.commands.tasks.stats_history import POINTS, fetch_history, format_history, missing_warnings, sort_services
from stackd.cli.commands.tasks.usage import collect_usage
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.output import raw_stream
from stackd.cli.core.reconnect import stream_with_reconnect
from stackd.cli.core.time_options import SINCE, PastTime, time_range
from stackd.cli.render.formats import document, json_line, list_document, table
from stackd.cli.render.humanize import size_text
from stackd.cli.targets import Needs, complete_target, resolving

PAUSE_SECONDS = 1.0
"""Time between the measurements of --watch, each of which takes another second."""

_USAGE_HEADERS = ("CPU", "MEMORY", "LIMIT", "RECEIVED", "SENT", "READ", "WRITTEN", "THREADS")
_CLEAR_SCREEN = "\x1b[H\x1b[J"

_Errors = Mapping[UnmeasuredTask, StackdError]


class ServiceStats(msgspec.Struct, frozen=True, kw_only=True):
    """The total resource usage of a service. `running` counts its running tasks, and `tasks` those that could be measured.
    `memory_limit_bytes` is 0 if a task has no limit. `restarts` counts the task restarts of the last hour, or is None if they
    are unknown.
    """

    service: str
    stack: str
    tasks: int
    running: int
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    received_bytes: int
    sent_bytes: int
    read_bytes: int
    written_bytes: int
    threads: int
    restarts: int | None


@click.command(
    "stats",
    epilog=example(
        "stackd stats",
        "stackd stats --watch --sort cpu",
        "stackd stats shop_web shop_db -o json",
        "stackd stats --since 7d",
        "stackd stats shop_web --since 02:30 --until 03:30",
    ),
)
@click.argument("names", nargs=-1, metavar="[STACK|SERVICE]...", shell_complete=complete_target)
@click.option("-w", "--watch", is_flag=True, help="Refresh every two seconds, until interrupted.")
@click.option("--sort", type=click.Choice(("memory", "cpu")), help="Show the largest first (default for services: memory).")
@click.option("--since", type=SINCE, help="Show the history since a time: 12h, 7d, 02:30 (UTC) or 2026-05-01T12:00:00Z.")
@click.option("--until", type=SINCE, help="With --since, end the history at a time.")
@output_option("table", "json")
@host_option
@resolving(Needs.SERVICES, "names")
@pass_invocation
def stats(
    invocation: Invocation,
    names: tuple[str, ...],
    watch: bool,
    sort: str | None,
    since: PastTime | None,
    until: PastTime | None,
) -> None:
    """Show the resource usage of services and their tasks.

    Without names, shows the sums for each service, largest first, with its restarts in the last hour. With names, shows each
    running task of those services; for a task without a memory limit, the limit is the node's memory.

    CPU is measured for one second, and 100% is one CPU. Network and disk figures are totals since the tasks started. With
    --watch, JSON output has one line per refresh.

    With --since, shows up to 30 days of services, routes and disks, including removed ones. With names or as JSON, it also
    shows them step by step. CPU and MEMORY are then the means of all tasks together, and TASK PEAK is the most of one task.
    """
    if since is not None and watch:
        raise click.UsageError("--watch shows the present, so it can't be combined with --since")
    if since is not None:
        _show_history(invocation, names, time_range(since, until, invocation.now()), sort)
        return
    if until is not None:
        raise click.UsageError("--until needs --since")
    with invocation.daemon() as daemon:
        if watch:
            for services, errors in stream_with_reconnect(lambda: _measurements(daemon, names), known=False):
                _refresh(_rows(services, sort, by_task=bool(names)), errors, by_task=bool(names), as_json=invocation.as_json)
            return
        services, errors = collect_usage(daemon, names)
    rows = _rows(services, sort, by_task=bool(names))
    click.echo(list_document(_kind(bool(names)), rows) if invocation.as_json else _table(rows, by_task=bool(names)))
    for warning in _warnings(errors):
        click.echo(warning, err=True)
    if errors and not any(service.tasks for service in services):
        raise next(iter(errors.values()))


def _show_history(invocation: Invocation, names: Sequence[str], period: tuple[int, int], sort: str | None) -> None:
    with invocation.daemon() as daemon:
        history = fetch_history(daemon, names, *period, points=POINTS if names or invocation.as_json else 0)
    history = sort_services(history, sort)
    click.echo(document("UsageHistory", history) if invocation.as_json else format_history(history))
    for warning in missing_warnings(history.missing):
        click.echo(f"warning: {warning}", err=True)


def _measurements(daemon: Daemon, names: Sequence[str]) -> Iterator[tuple[Sequence[ServiceUsage], _Errors]]:
    while True:
        yield collect_usage(daemon, names)
        time.sleep(PAUSE_SECONDS)


def _refresh(rows: Sequence[TaskStats | ServiceStats], errors: _Errors, *, by_task: bool, as_json: bool) -> None:
    """Print one measurement of --watch. On a terminal it replaces the previous one, and is cut to the screen's height."""
    warnings = _warnings(errors)
    if as_json:
        click.echo(json_line({"apiVersion": API_VERSION, "kind": _kind(by_task), "items": rows}))
    elif sys.stdout.isatty():
        room = max(1, shutil.get_terminal_size().lines - len(warnings) - 3)
        raw_stream().write(_CLEAR_SCREEN)
        click.echo(_table(rows[:room], by_task=by_task) + (f"\n... and {len(rows) - room} more" if len(rows) > room else ""))
    else:
        click.echo(_table(rows, by_task=by_task) + "\n")
    for warning in warnings:
        click.echo(warning, err=True)


def _kind(by_task: bool) -> str:
    return "TaskStats" if by_task else "ServiceStats"


def _warnings(errors: _Errors) -> list[str]:
    """Return a warning about the tasks whose resource usage couldn't be measured, one line for each node and reason."""
    by_cause: dict[tuple[str, str], list[str]] = {}
    for task, error in errors.items():
        by_cause.setdefault((task.node, error.message), []).append(task.task)
    return [
        f"{first}{f' and {len(more)} more' if more else ''} on {node}: {message}"
        for (node, message), (first, *more) in by_cause.items()
    ]


def _rows(services: Sequence[ServiceUsage], sort: str | None, *, by_task: bool) -> list[TaskStats | ServiceStats]:
    rows: list[TaskStats | ServiceStats] = [task for service in services for task in service.tasks]
    if not by_task:
        rows, sort = [_sum_tasks(service) for service in sorted(services, key=lambda one: one.service)], sort or "memory"
    return sorted(rows, key=lambda row: (-row.cpu_percent if sort == "cpu" else 0, -row.memory_bytes)) if sort else rows


def _sum_tasks(service: ServiceUsage) -> ServiceStats:
    tasks = service.tasks
    return ServiceStats(
        service=service.service,
        stack=service.stack,
        tasks=len(tasks),
        running=len(tasks) + len(service.unmeasured),
        cpu_percent=round(sum((task.cpu_percent for task in tasks), 0.0), 1),
        memory_bytes=sum(task.memory_bytes for task in tasks),
        memory_limit_bytes=service.memory_limit_bytes,
        received_bytes=sum(task.received_bytes for task in tasks),
        sent_bytes=sum(task.sent_bytes for task in tasks),
        read_bytes=sum(task.read_bytes for task in tasks),
        written_bytes=sum(task.written_bytes for task in tasks),
        threads=sum(task.threads for task in tasks),
        restarts=service.restarts,
    )


def _table(rows: Sequence[TaskStats | ServiceStats], *, by_task: bool) -> str:
    headers = ("TASK", "NODE", *_USAGE_HEADERS) if by_task else ("SERVICE", "TASKS", *_USAGE_HEADERS, "RESTARTS")
    return table(headers, map(_cells, rows))


def _cells(row: TaskStats | ServiceStats) -> Sequence[str]:
    limit = size_text(row.memory_limit_bytes) if row.memory_limit_bytes else "-"
    totals = map(size_text, (row.received_bytes, row.sent_bytes, row.read_bytes, row.written_bytes))
    usage = (f"{row.cpu_percent:.1f}%", size_text(row.memory_bytes), limit, *totals, str(row.threads))
    if isinstance(row, TaskStats):
        return (row.task, row.node, *usage)
    count = str(row.tasks) if row.tasks == row.running else f"{row.tasks} of {row.running}"
    return (row.service, count, *usage, "-" if row.restarts is None else str(row.restarts))
