"""Waits for a change to come true while showing it: one live line per service on a terminal, plain lines elsewhere.

Nothing is polled: the daemon pushes the services whenever one of them looks different. Leaving early, by Ctrl-C or by
the timeout, leaves the rollout going, and says so.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Generator, Iterable, Mapping
from contextlib import closing
from typing import Protocol

import click

from stackd.api.control.service import EVENTS, WATCH, EventsRequest, ListRequest, Services
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolledBack, RolloutFailed, RolloutTimedOut, Superseded
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.core.reconnect import lasting
from stackd.cli.wait.verdict import Expectation, Standing, Verdict, latest_change, outcome, progress_lines, verdicts

READER_SECONDS = 2.0
"""How long the thread that reads may take to notice that its stream was closed; it takes milliseconds."""

HEED_SECONDS = 0.5
"""How long one wait lasts at the most. A Ctrl-C that comes just before a wait doesn't end it, but is heeded after it."""

EVENTS_LOOKED_AT = 1000
"""How far back to look for who has changed something that was changed a moment ago."""

_GOES_ON = "the rollout goes on; `stackd status` shows it"


class Display(Protocol):
    """Where progress lines go: the lines of all services are given each time, by service."""

    def show(self, lines: Mapping[str, str]) -> None: ...
    def close(self) -> None: ...


class PlainLines:
    """For logs and pipes: a line is printed when it differs from the one shown before for its service."""

    def __init__(self) -> None:
        self._shown: Mapping[str, str] = {}

    def show(self, lines: Mapping[str, str]) -> None:
        for service, line in lines.items():
            if self._shown.get(service) != line:
                click.echo(line, err=True)
        self._shown = lines

    def close(self) -> None:
        pass


class NoLines:
    """Where somebody else shows the progress already."""

    def show(self, lines: Mapping[str, str]) -> None:
        pass

    def close(self) -> None:
        pass


class LiveLines:
    """For terminals: the lines are redrawn in place."""

    def __init__(self) -> None:
        from rich.console import Console
        from rich.live import Live

        self._live = Live(console=Console(stderr=True, highlight=False), auto_refresh=False)
        self._live.start()

    def show(self, lines: Mapping[str, str]) -> None:
        from rich.text import Text

        self._live.update(Text("\n".join(lines.values()), no_wrap=True, overflow="ellipsis"), refresh=True)

    def close(self) -> None:
        self._live.stop()


def display_of(invocation: Invocation) -> Display:
    """Lines that are redrawn where the terminal can do that, plain ones elsewhere."""
    return LiveLines() if invocation.live else PlainLines()


def wait_for(client: Daemon, display: Display, expectation: Expectation, timeout: Duration) -> None:
    """Return once everything expected is true; `display` is closed in any case.

    Raises RolloutFailed, RolledBack, Superseded or RolloutTimedOut (a `timeout` of 0 is none), and Unavailable if the
    daemon goes away meanwhile."""
    try:
        with closing(_snapshots(client, (*expectation.services, *expectation.gone), timeout)) as snapshots:
            judged = _follow(snapshots, expectation, display)
    except KeyboardInterrupt:
        display.close()
        click.echo(f"interrupted: {_GOES_ON}", err=True)
        raise
    finally:
        display.close()
    _raise_unless_converged(judged)
    if superseded := [verdict for verdict in judged if verdict.standing is Standing.SUPERSEDED]:
        raise Superseded(
            "rollout.superseded", _who_changed(client, superseded), hint="`stackd events --audit` shows who did what"
        )


def _follow(snapshots: Iterable[Services], expectation: Expectation, display: Display) -> tuple[Verdict, ...]:
    judged: tuple[Verdict, ...] = ()
    try:
        for snapshot in snapshots:
            judged = verdicts(snapshot.items, expectation)
            display.show(progress_lines(judged, snapshot.items))
            if outcome(judged) is not Standing.WAITING:
                return judged
    except RolloutTimedOut as error:
        error.message += "".join(f"; {_sentence(one)}" for one in judged if one.standing is Standing.WAITING)
        raise
    raise Unavailable("cli.watch.ended", "the daemon has ended the connection", hint=_GOES_ON)


def _raise_unless_converged(judged: tuple[Verdict, ...]) -> None:
    for standing, kind, code in (
        (Standing.FAILED, RolloutFailed, "rollout.failed"),
        (Standing.ROLLED_BACK, RolledBack, "rollout.rolled_back"),
    ):
        ended = [verdict for verdict in judged if verdict.standing is standing]
        if ended:
            sentences = "; ".join(f"{_sentence(one)}{_last_words(one)}" for one in ended)
            raise kind(code, sentences, hint=_next_step(ended[0]))


def _who_changed(client: Daemon, superseded: list[Verdict]) -> str:
    events = tuple(client.stream(EVENTS, EventsRequest(limit=EVENTS_LOOKED_AT, audit=True)))
    return "; ".join(f"{_sentence(one)} {latest_change(one.name, events)}".rstrip() for one in superseded)


def _sentence(verdict: Verdict) -> str:
    """What a service says of itself, which often begins with the name of a task, and so with its own."""
    return verdict.reason if verdict.reason.startswith(f"{verdict.name}.") else f"{verdict.name}: {verdict.reason}".rstrip(": ")


def _next_step(verdict: Verdict) -> str:
    shown = f"`stackd service ps {verdict.name}` shows the tasks and their errors"
    return verdict.problem.next if verdict.problem and verdict.problem.next else shown


def _last_words(verdict: Verdict) -> str:
    """The end of the log of the task that has failed, where that is known."""
    lines = verdict.problem.evidence if verdict.problem else ()
    return f' (its log ends with "{lines[-1]}")' if lines else ""


def _snapshots(client: Daemon, names: tuple[str, ...], timeout: Duration) -> Generator[Services]:
    """What the daemon pushes of these services until the time is over. The rollout outlives the daemon and the leader, and each
    answer is the whole picture: while a connection can be had again within a while, nothing is lost with one."""
    deadline = time.monotonic() + timeout / SECOND if timeout else None
    return lasting(lambda: _connected(client, names, deadline), deadline=deadline)


def _connected(client: Daemon, names: tuple[str, ...], deadline: float | None) -> Generator[Services]:
    """What the daemon pushes over one connection.

    A thread reads, so that a quiet daemon doesn't outlast the timeout and Ctrl-C never hits in the middle of gRPC's own
    code. It has ended when this generator has."""
    stream = client.stream(WATCH, ListRequest(names=names))
    arrived: queue.SimpleQueue[Services | StackdError | None] = queue.SimpleQueue()

    def read() -> None:
        try:
            for services in stream:
                arrived.put(services)
            arrived.put(None)
        except StackdError as error:
            arrived.put(error)

    reader = threading.Thread(target=read, name="watch", daemon=True)
    reader.start()
    try:
        yield from _until_over(arrived, deadline)
    finally:
        stream.close()
        reader.join(READER_SECONDS)


def _until_over(arrived: queue.SimpleQueue[Services | StackdError | None], deadline: float | None) -> Generator[Services]:
    while True:
        left = HEED_SECONDS if deadline is None else deadline - time.monotonic()
        try:
            item = arrived.get(timeout=min(max(0.0, left), HEED_SECONDS))
        except queue.Empty:
            if left > HEED_SECONDS or deadline is None:
                continue
            raise RolloutTimedOut("cli.wait.timeout", "not converged in time", hint=_GOES_ON) from None
        if isinstance(item, StackdError):
            raise item
        if item is None:
            return
        yield item
