"""Waits for a rollout and shows its progress: one live line per service on a terminal, plain lines otherwise.

The daemon pushes service updates, so nothing is polled. After Ctrl-C or a timeout the rollout continues, and the user is told
so.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import closing
from types import MappingProxyType
from typing import Protocol

import click

from stackd.api.control.service import EVENTS, HISTORY, WATCH, EventsRequest, HistoryRequest, ListRequest, Services
from stackd.base.control_characters import escape_controls
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolledBack, RolloutError, RolloutFailed, RolloutTimedOut, Superseded
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.core.options import DefaultTimeout
from stackd.cli.core.output import raw_stream
from stackd.cli.core.reconnect import stream_with_reconnect
from stackd.cli.wait.causes import CauseReporter, quote_evidence, restart_phases, startup_phases, without_causes
from stackd.cli.wait.results import command_result, verdicts, will_end
from stackd.cli.wait.verdict import (
    RolloutExpectation,
    RolloutResult,
    Verdict,
    canary_phases,
    describe_result,
    latest_change,
    progress_lines,
)

READER_SECONDS = 2.0
"""Maximum time to wait for the thread that reads rollout updates after closing its stream. It normally exits within
milliseconds.
"""

MAX_BLOCK_SECONDS = 0.5
"""Maximum time that the CLI blocks at once while waiting for the next rollout update. It is short because a Ctrl-C that arrives
just before a blocking call is only handled after that call returns.
"""

AUDIT_EVENT_LIMIT = 1000
"""Number of recent audit events to search to find out who changed a service while the CLI was waiting for its rollout."""

COUNTS_SECONDS = 15.0

_NO_PHASES: Mapping[str, str] = MappingProxyType({})

_FOLLOW_UP_HINT = "the rollout continues; run `stackd status` to check its progress"


class ProgressDisplay(Protocol):
    """A progress display. Each call to `show` passes the current lines of all services, by service name. A line with an entry
    in `phases` has running counts, and is news only when that entry changes. `note` prints text that stays on the screen.
    """

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str] = _NO_PHASES) -> None: ...
    def note(self, text: str) -> None: ...
    def close(self) -> None: ...


class PlainProgress:
    """Progress display for logs and pipes. It prints a service's line only when the line changes. The request counts of a
    canary deployment change constantly, so they are printed at most every COUNTS_SECONDS.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._shown: dict[str, tuple[str, str, float]] = {}

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str] = _NO_PHASES) -> None:
        now = self._clock()
        for service, line in lines.items():
            shown, phase, at = self._shown.get(service, ("", "", now))
            if shown != line and (phases.get(service) != phase or now - at >= COUNTS_SECONDS):
                click.echo(line, err=True)
                self._shown[service] = line, phases.get(service, ""), now

    def note(self, text: str) -> None:
        click.echo(text, err=True)

    def close(self) -> None:
        pass


class NullProgress:
    """Progress display that prints nothing, for quiet mode or when another process shows the progress."""

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str] = _NO_PHASES) -> None:
        pass

    def note(self, text: str) -> None:
        pass

    def close(self) -> None:
        pass


class LiveProgress:
    """Progress display for terminals, which redraws its lines in place."""

    def __init__(self) -> None:
        from rich.console import Console
        from rich.live import Live

        console = Console(file=raw_stream(err=True), highlight=False)
        self._live = Live(console=console, auto_refresh=False, redirect_stdout=False, redirect_stderr=False)
        self._live.start()

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str] = _NO_PHASES) -> None:
        from rich.console import Group
        from rich.text import Text

        rows = escape_controls("\n".join(lines.values())).splitlines()
        self._live.update(Group(*map(Text, rows)), refresh=True)

    def note(self, text: str) -> None:
        self._live.console.out(escape_controls(text))

    def close(self) -> None:
        self._live.stop()


def create_display(invocation: Invocation) -> ProgressDisplay:
    """Return a live progress display on a terminal, or a plain one otherwise."""
    return LiveProgress() if invocation.live else PlainProgress()


class _TimeLimit:
    """The time (`time.monotonic`) at which a wait times out, or None. The default timeout doesn't run while the cluster's
    progress deadlines limit the wait.
    """

    def __init__(self, timeout: Duration) -> None:
        self._timeout = timeout
        self.is_fixed = not isinstance(timeout, DefaultTimeout)
        self.at = self._from_now()

    def suspend_if(self, is_limited: bool) -> None:
        if not self.is_fixed:
            self.at = None if is_limited else self.at or self._from_now()

    def _from_now(self) -> float | None:
        return time.monotonic() + self._timeout / SECOND if self._timeout else None


def wait_for(client: Daemon, display: ProgressDisplay, expectation: RolloutExpectation, timeout: Duration) -> None:
    """Wait until the expected services converge, showing their progress. `display` is always closed.

    Raises RolloutFailed, RolledBack, Superseded, RolloutTimedOut (a `timeout` of 0 means no limit), or Unavailable if the
    connection to the daemon is lost.
    """
    request = ListRequest(names=(*expectation.services, *expectation.gone), revisions=expectation.revisions)
    limit = _TimeLimit(timeout)
    try:
        with closing(_snapshots(client, request, limit)) as snapshots:
            result, evaluated = _follow(snapshots, expectation, display, limit)
    except KeyboardInterrupt:
        display.close()
        click.echo(f"interrupted: {_FOLLOW_UP_HINT}", err=True)
        raise
    finally:
        display.close()
    if result is not RolloutResult.CONVERGED:
        error = _error_of(client, expectation, result, evaluated)
        error.problems = tuple(one.problem for one in evaluated if one.problem and one.result is result)
        raise error


def _follow(
    snapshots: Iterable[Services], expectation: RolloutExpectation, display: ProgressDisplay, limit: _TimeLimit
) -> tuple[RolloutResult, tuple[Verdict, ...]]:
    evaluated: tuple[Verdict, ...] = ()
    causes = CauseReporter()
    try:
        for snapshot in snapshots:
            evaluated = verdicts(snapshot.items, expectation)
            phases = canary_phases(snapshot.items) | startup_phases(snapshot.items) | restart_phases(evaluated)
            display.show(progress_lines(without_causes(evaluated), snapshot.items), phases)
            for text in causes.news(evaluated):
                display.note(text)
            if (result := command_result(snapshot, expectation)) is not RolloutResult.WAITING:
                return result, evaluated
            limit.suspend_if(will_end(snapshot, expectation))
    except RolloutTimedOut as error:
        waiting = [one for one in evaluated if one.result is RolloutResult.WAITING]
        error.message += "".join(f"; {_format_reason(one)}{quote_evidence(one.problem)}" for one in waiting)
        error.problems = tuple(one.problem for one in waiting if one.problem)
        raise
    raise Unavailable("cli.watch.ended", "the daemon closed the connection", hint=_FOLLOW_UP_HINT)


def _error_of(
    client: Daemon, expectation: RolloutExpectation, result: RolloutResult, evaluated: tuple[Verdict, ...]
) -> RolloutError:
    """Describe a result other than convergence by the services that have it, or from the history if they have moved on."""
    ended = sorted((one for one in evaluated if one.result is result), key=lambda one: one.problem is None)
    if not ended:
        ours = [one for one in client.call(HISTORY, HistoryRequest()).items if one.id in expectation.revisions]
        message = "; ".join(describe_result(one) for one in ours if one.result != "converged")
        hint = "run `stackd history` to see the result of each deployment"
    elif result is RolloutResult.SUPERSEDED:
        message, hint = _describe_superseding_changes(client, ended), "run `stackd events --audit` to see who made the change"
    else:
        message, hint = "; ".join(f"{_format_reason(one)}{quote_evidence(one.problem)}" for one in ended), _next_step(ended[0])
    if result is RolloutResult.SUPERSEDED:
        return Superseded("rollout.superseded", message, hint=hint)
    if result is RolloutResult.ROLLED_BACK:
        return RolledBack("rollout.rolled_back", message, hint=hint)
    return RolloutFailed("rollout.failed", message, hint=hint)


def _describe_superseding_changes(client: Daemon, superseded: list[Verdict]) -> str:
    events = tuple(client.stream(EVENTS, EventsRequest(limit=AUDIT_EVENT_LIMIT, audit=True)))
    return "; ".join(f"{_format_reason(one)} {latest_change(one.name, events)}".rstrip() for one in superseded)


def _format_reason(verdict: Verdict) -> str:
    """Return the text that explains a service's rollout result, prefixed with the service name. The prefix is omitted if the
    text already starts with a task name such as `shop_web.1`.
    """
    return verdict.reason if verdict.reason.startswith(f"{verdict.name}.") else f"{verdict.name}: {verdict.reason}".rstrip(": ")


def _next_step(verdict: Verdict) -> str:
    shown = f"run `stackd service ps {verdict.name}` to see the tasks and their errors"
    return verdict.problem.next if verdict.problem and verdict.problem.next else shown


def _snapshots(client: Daemon, request: ListRequest, limit: _TimeLimit) -> Generator[Services]:
    """Stream the status of the named services as it changes, until the timeout, reconnecting to the daemon as needed.

    A rollout survives daemon restarts and leader changes, and each message has the full status of all these services, so a
    reconnect loses nothing.
    """
    return stream_with_reconnect(lambda: _watch_once(client, request, limit), deadline=limit.at if limit.is_fixed else None)


def _watch_once(client: Daemon, request: ListRequest, limit: _TimeLimit) -> Generator[Services]:
    """Stream status snapshots of the watched services over one connection to the daemon.

    A separate thread reads the stream, so that the timeout works while the daemon is silent and Ctrl-C never interrupts gRPC's
    own code. The thread is joined when the generator finishes.
    """
    stream = client.stream(WATCH, request)
    inbox: queue.SimpleQueue[Services | StackdError | None] = queue.SimpleQueue()

    def read() -> None:
        try:
            for services in stream:
                inbox.put(services)
            inbox.put(None)
        except StackdError as error:
            inbox.put(error)

    reader = threading.Thread(target=read, name="watch", daemon=True)
    reader.start()
    try:
        yield from _read_until_deadline(inbox, limit)
    finally:
        stream.close()
        reader.join(READER_SECONDS)


def _read_until_deadline(inbox: queue.SimpleQueue[Services | StackdError | None], limit: _TimeLimit) -> Generator[Services]:
    while True:
        left = MAX_BLOCK_SECONDS if limit.at is None else limit.at - time.monotonic()
        try:
            item = inbox.get(timeout=min(max(0.0, left), MAX_BLOCK_SECONDS))
        except queue.Empty:
            if left > MAX_BLOCK_SECONDS or limit.at is None:
                continue
            raise RolloutTimedOut("cli.wait.timeout", "timed out waiting for convergence", hint=_FOLLOW_UP_HINT) from None
        if isinstance(item, StackdError):
            raise item
        if item is None:
            return
        yield item
