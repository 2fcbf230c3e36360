"""`stackd service logs`: what a service writes, merged over its tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import groupby

import click
import msgspec

from stackd.api.control.service import LOGS, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.time import MILLISECOND, Duration
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.reconnect import lasting
from stackd.cli.core.time_options import SINCE, since_ns
from stackd.cli.render.formats import json_line


@click.command(epilog=example("stackd service logs hello_web --follow --tail 20", "stackd service logs hello_web --since 10m"))
@click.argument("name", metavar="SERVICE|TASK")
@click.option("-f", "--follow", is_flag=True, help="Go on with lines as they are written.")
@click.option("--tail", type=click.IntRange(min=0), metavar="N", help="Only the last N lines of each task, and what follows.")
@click.option("--since", type=SINCE, help="Only lines since then: 10m, or 2026-05-01T12:00:00Z.")
@click.option("-t", "--timestamps", is_flag=True, help="Begin each line with its time.")
@output_option("table", "json")
@host_option
@pass_invocation
def logs(
    invocation: Invocation,
    name: str,
    follow: bool,
    tail: int | None,
    since: Duration | datetime | None,
    timestamps: bool,
) -> None:
    """Show what a service or one task writes.

    A service is named as in `stackd service ls`, a task by its id or the beginning of it. JSON comes one line of the log
    per line.
    """
    request = LogsRequest(
        name=name,
        follow=follow,
        tail=-1 if tail is None else tail,
        since_ns=since_ns(since, invocation.now()),
        blocks=True,
    )
    printer = _Json() if invocation.as_json else _Text(timestamps=timestamps)
    with invocation.daemon() as daemon:
        for block in _followed(daemon, request) if follow else _blocks(daemon, request):
            for is_error, lines in groupby(block, printer.is_error):
                click.echo("\n".join(map(printer.text, lines)), err=is_error)


def _blocks(daemon: Daemon, request: LogsRequest) -> Iterator[Sequence[LogLineView]]:
    """What is there at once, each time; an older daemon sends line by line."""
    for block in daemon.stream(LOGS, request):
        yield block if isinstance(block, tuple) else (block,)


def _followed(daemon: Daemon, request: LogsRequest) -> Iterator[Sequence[LogLineView]]:
    """Lines as they come. After a lost connection they go on from the latest; times are told to the millisecond, so those of
    that one come again and are left out."""
    moment, seen = "", Counter[LogLineView]()

    def connect() -> Iterator[Sequence[LogLineView]]:
        nonlocal moment
        again = seen.copy()
        since_ns = round(datetime.fromisoformat(moment).timestamp() * 1000) * MILLISECOND if moment else 0
        for block in _blocks(daemon, msgspec.structs.replace(request, tail=-1, since_ns=since_ns) if moment else request):
            new = [line for line in block if not _take(again, line)] if again else block
            newest = max((line.at or "" for line in new), default="")
            if newest > moment:
                moment = newest
                seen.clear()
            seen.update(line for line in new if line.at == moment)
            yield new

    return lasting(connect, known=False)


def _take(lines: Counter[LogLineView], line: LogLineView) -> bool:
    """Whether `line` is among `lines`, which then have one less."""
    if not lines[line]:
        return False
    lines[line] -= 1
    return True


class _Json:
    """One line of the log per line, warnings among them."""

    def is_error(self, _line: LogLineView) -> bool:
        return False

    def text(self, line: LogLineView) -> str:
        return json_line(line)


class _Text:
    """Lines with their origin before them, in a column as wide as the widest so far."""

    def __init__(self, *, timestamps: bool) -> None:
        self._timestamps = timestamps
        self._width = 0

    def is_error(self, line: LogLineView) -> bool:
        return bool(line.warning) or line.stream == "stderr"

    def text(self, line: LogLineView) -> str:
        origin = f"{line.task}@{line.node}" if line.node else line.task
        self._width = max(self._width, len(origin))
        if line.warning:
            return f"warning: {origin}: {line.warning}"
        time = f"{line.at} " if self._timestamps else ""
        return f"{time}{origin.ljust(self._width)} | {line.line}"
