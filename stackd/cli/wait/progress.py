"""Progress displays: one live line per service on a terminal, plain lines otherwise."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

import click

from stackd.base.control_characters import escape_controls
from stackd.cli.core.invocation import Invocation
from stackd.cli.core.output import raw_stream

COUNTS_SECONDS = 15.0


class ProgressDisplay:
    """The interface of progress displays, whose methods do nothing by default."""

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str]) -> None:
        """Show the current line of each service. One with an entry in `phases` is news only when that entry changes."""

    def note(self, text: str) -> None:
        """Print text that stays on the screen."""

    def close(self) -> None:
        """Stop redrawing the lines."""


class PlainProgress(ProgressDisplay):
    """Progress display for logs and pipes. It prints a service's line only when the line changes. The request counts of a
    canary deployment change constantly, so they are printed at most every COUNTS_SECONDS.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._shown: dict[str, tuple[str, str, float]] = {}

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str]) -> None:
        now = self._clock()
        for service, line in lines.items():
            shown, phase, at = self._shown.get(service, ("", "", now))
            if shown != line and (phases.get(service) != phase or now - at >= COUNTS_SECONDS):
                click.echo(line, err=True)
                self._shown[service] = line, phases.get(service, ""), now

    def note(self, text: str) -> None:
        click.echo(text, err=True)


class NullProgress(ProgressDisplay):
    """Progress display that prints nothing, for quiet mode or when another process shows the progress."""


class LiveProgress(ProgressDisplay):
    """Progress display for terminals, which redraws its lines in place."""

    def __init__(self) -> None:
        from rich.console import Console
        from rich.live import Live

        console = Console(file=raw_stream(err=True), highlight=False)
        self._live = Live(console=console, auto_refresh=False, redirect_stdout=False, redirect_stderr=False)
        self._live.start()

    def show(self, lines: Mapping[str, str], phases: Mapping[str, str]) -> None:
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
