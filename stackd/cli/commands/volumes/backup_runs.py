"""Makes manual backups of one volume or of several, and prints their progress and results."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence

import click

from stackd.api.control.backups import BACK_UP_VOLUME, BackupRequest
from stackd.api.views import BackupView, VolumeView
from stackd.base.formatting import format_binary_size, format_short_duration
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.formats import warning_lines


def volumes_of_stack(volumes: Iterable[VolumeView], services: Container[str]) -> list[VolumeView]:
    """Return the copies that these services use and that can be backed up. Anonymous ones come last."""
    copies = [copy for copy in volumes if copy.can_back_up and any(service_of(user) in services for user in copy.used_by)]
    return sorted(copies, key=lambda copy: (bool(copy.anonymous_path), copy.name, copy.node))


def service_of(replica: str) -> str:
    return replica.rpartition(".")[0] or replica


def back_up(invocation: Invocation, daemon: Daemon, request: BackupRequest) -> list[BackupView]:
    """Return the backup of a volume, and then those of its replica's anonymous volumes."""
    results: list[BackupView] = []
    for update in daemon.stream(BACK_UP_VOLUME, request):
        print_step(invocation, update.step)
        if update.backup:
            results = [update.backup, *update.anonymous]
    for line in warning_lines(results[0].warnings):
        click.echo(line, err=True)
    return results


def back_up_each(
    invocation: Invocation, daemon: Daemon, copies: Sequence[VolumeView], *, to: str = "", stops: bool = False
) -> Iterator[BackupView]:
    """Back up each copy once, although an anonymous volume also goes along with its replica's other volumes."""
    done: set[tuple[str, str]] = set()
    for copy in copies:
        if (copy.name, copy.node_id) in done:
            continue
        for result in back_up(invocation, daemon, BackupRequest(volume=copy.name, to=to, node=copy.node_id, stops=stops)):
            if (result.volume, copy.node_id) not in done:
                yield result
            done.add((result.volume, copy.node_id))


def format_backup(result: BackupView) -> str:
    new = f"{format_binary_size(result.added_bytes)} new" if result.added_bytes else "nothing new"
    pause = f"paused for {format_short_duration(result.held_seconds)}" if result.held_seconds else "not paused"
    size = format_binary_size(result.size_bytes) or "empty"
    return f"{result.volume}: snapshot {result.snapshot} in {result.target} ({size}, {new}, {pause})"


def print_step(invocation: Invocation, step: str) -> None:
    if step and (invocation.live or step.startswith("waiting until")):
        click.echo(step, err=True)
