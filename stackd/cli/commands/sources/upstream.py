"""Syncs the sources that another one follows, and waits for them, so that `sync` judges the newest push."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from contextlib import closing

import click
from msgspec.structs import replace

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest, CommitState
from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.service import STATUS, SYNC, SyncRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.api.views import SourceView, StatusView
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import Duration
from stackd.base.waiting import RESUMPTION
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.wait.build_output import BuildOutputs
from stackd.cli.wait.commit import CommitWait, commit_error
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.sources import gate_reports, selected_sources
from stackd.cli.wait.waiter import Report, follow
from stackd.cli.wait.watch import FOLLOW_UP_HINT

_STOPPED = (CommitState.FAILED, CommitState.ROLLED_BACK, CommitState.REFUSED)


def upstream_sources(sources: Iterable[SourceView], name: str) -> list[str]:
    """Return the sources that a commit passes before the named one, in that order."""
    upstream = {source.name: source.after for source in sources}
    chain: list[str] = []
    while (name := upstream.get(name, "")) in upstream:
        chain.insert(0, name)
    return chain


def sync_chain(daemon: Daemon, request: SyncRequest) -> None:
    """Sync the sources that the requested one follows, then that one."""
    for name in upstream_sources(daemon.call(SOURCES, Empty()).items, request.source):
        sync_or_warn(daemon, SyncRequest(source=name, only_news=True))
    sync_or_warn(daemon, request)


def sync_or_warn(daemon: Daemon, request: SyncRequest) -> None:
    """Sync a source. An error is only a warning, because it may be that of a newer commit, or of another stack."""
    try:
        daemon.call(SYNC, replace(request, only_sources=True))
    except StackdError as error:
        if error.code in ("source.not_found", "api.access.denied"):
            raise
        if not isinstance(error, Unavailable):
            click.echo(f"warning: source {request.source}: {error.message}", err=True)


def await_upstream(daemon: Daemon, invocation: Invocation, name: str, timeout: Duration) -> dict[str, str]:
    """Sync the sources that the selected ones follow, and wait for each result that comes by itself.

    Returns the newest commit of the branch by selected source, for those that follow another.
    """
    status = daemon.call(STATUS, Empty())
    chains = {source.name: upstream_sources(status.sources, source.name) for source in selected_sources(status, name)}
    seen = {}
    for upstream in dict.fromkeys(upstream for chain in chains.values() for upstream in chain):
        sync_or_warn(daemon, SyncRequest(source=upstream, only_news=True))
        for source in selected_sources(daemon.call(STATUS, Empty()), upstream):
            seen[upstream] = source.seen
            if source.seen:
                follow(create_display(invocation), _reports(daemon, invocation, source, timeout), FOLLOW_UP_HINT)
    return {source: seen[chain[0]] for source, chain in chains.items() if chain and seen.get(chain[0])}


def _reports(daemon: Daemon, invocation: Invocation, source: SourceView, timeout: Duration) -> Generator[Report]:
    """Yield the progress of a source's newest commit until it has ended, or needs a person or more time."""
    yield from gate_reports(daemon, invocation, source.name, BuildOutputs(daemon), timeout)
    waiting = CommitWait(daemon, CommitResultRequest(source=source.name, commit=source.seen))
    with closing(waiting.reports_until_ending(timeout)) as reports:
        was_underway = False
        for report in reports:
            was_underway |= waiting.result.state is CommitState.ROLLING
            if was_underway:
                yield report
            if waiting.result.state is CommitState.PENDING or _awaits_decision(report):
                return
    if waiting.result.state is CommitState.ROLLING and not waiting.has_ended:
        raise commit_error(source.name, waiting.result, BuildOutputs(daemon))


def _awaits_decision(report: Report) -> bool:
    return any(verdict.problem is not None and verdict.problem.kind == "canary" for verdict in report.verdicts)


def check_promoted(daemon: Daemon, status: StatusView, source: SourceView, commit: str) -> None:
    """Raise the error of a commit that has stopped before it could reach a source, unless that source shows the wait itself."""
    chain = upstream_sources(status.sources, source.name)
    for upstream in status.sources:
        if upstream.name in chain and upstream.suspended is not None and not _has_seen_newest(daemon, upstream):
            message = f"source {source.name} follows {upstream.name}, which is suspended"
            raise Refused("source.waits", message, hint=RESUMPTION.hint(upstream.name))
    result = daemon.call(COMMIT_RESULT, CommitResultRequest(source=source.name, commit=commit))
    if result.state in _STOPPED:
        raise commit_error(source.name, result, BuildOutputs(daemon))
    shows_wait = bool(source.awaits or source.waits or source.promotion or source.held_prune)
    if result.state in (CommitState.PENDING, CommitState.BLOCKED) and not shows_wait:
        raise commit_error(source.name, replace(result, state=CommitState.BLOCKED), BuildOutputs(daemon))


def _has_seen_newest(daemon: Daemon, source: SourceView) -> bool:
    """Return True if nothing was pushed since a suspended source's last poll. Only a plan still reads its repository."""
    try:
        plan = daemon.call(PLAN_SOURCE, PlanSourceRequest(source=source.name, hide_values=True))
    except StackdError:
        return False
    return plan.commit is not None and plan.commit.id == source.seen
