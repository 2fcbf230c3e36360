"""`stackd logs --requests`: print the HTTP requests that the entry nodes have kept."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

import click

from stackd.api.control.requests import MAX_REQUESTS, FoundRequests, RequestView
from stackd.base.formatting import format_short_duration
from stackd.cli.render.formats import json_line, table

StatusRanges = tuple[tuple[int, int], ...]

_STATUS = re.compile(r"[1-5](\d\d|\dx|xx)", re.ASCII)


class StatusesType(click.ParamType[StatusRanges]):
    """HTTP statuses and their classes, separated by commas: `502,504` or `5xx`."""

    name = "status"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> StatusRanges:
        words = [word.strip() for word in str(value).lower().split(",")]
        for word in words:
            if not _STATUS.fullmatch(word):
                self.fail(f'"{word}" is not an HTTP status, such as 502 or 5xx', param, ctx)
        return tuple((int(word.replace("x", "0")), int(word.replace("x", "9"))) for word in words)


STATUSES = StatusesType()


def print_requests(found: FoundRequests, *, as_json: bool) -> None:
    """Print the requests, and say what is missing. In JSON, that is a line with a `warning`, as for a task's logs."""
    if as_json:
        for line in (*found.items, *({"warning": warning} for warning in describe_missing(found))):
            click.echo(json_line(line))
        return
    if found.items:
        click.echo(format_requests(found.items))
    elif found.keeps != "none":
        kept = "" if found.keeps == "all" else " Only those that got a 5xx or waited a second are kept."
        click.echo(f"No request matches.{kept}", err=True)
    for warning in describe_missing(found):
        click.echo(f"warning: {warning}", err=True)


def format_requests(requests: Sequence[RequestView]) -> str:
    headers = ("TIME (UTC)", "STATUS", "WAITED", "TASK", "RELEASE", "ENTRY", "CLIENT", "REQUEST", "REASON")
    return table(headers, map(_row, requests))


def describe_missing(found: FoundRequests) -> Iterator[str]:
    """Yield a sentence for each reason why a request that matches may not be shown."""
    if found.keeps == "none":
        yield "this cluster keeps no requests; an admin can run `stackd cluster update --keep-requests`"
    for node in found.unread_nodes:
        yield f"the requests of the entry node {node.node} are missing: {node.reason}"
    for gap in found.gaps:
        yield gap.message
    if found.has_more and found.items:
        larger = ", or a larger `--tail`" if len(found.items) < MAX_REQUESTS else ""
        yield f"earlier requests match too; use `--until {found.items[0].at}`{larger}"


def _row(request: RequestView) -> tuple[str, ...]:
    path = "/(hidden)" if request.path is None else request.path
    return (
        request.at[:19].replace("T", " "),
        str(request.status or "-"),
        f"{request.wait_ms}ms" if request.wait_ms < 1000 else format_short_duration(request.wait_ms / 1000),
        request.task or request.task_id or (f"{request.service} (none)" if request.service else "-"),
        str(request.release or "-"),
        request.node,
        request.client or "-",
        f"{request.method} {request.host}{path}",
        request.reason,
    )
