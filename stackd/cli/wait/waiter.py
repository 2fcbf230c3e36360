"""The one loop of all waiting commands. It shows progress, and prints each cause and each log line once (design/releases).

What a command waits for is a generator of reports, which returns on success and raises the command's error otherwise.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field

import click

from stackd.api.views import ServiceView
from stackd.cli.core.errors import RolloutError, RolloutTimedOut
from stackd.cli.wait.causes import CauseReporter, phases_of, quote_log, without_causes
from stackd.cli.wait.progress import NullProgress, ProgressDisplay
from stackd.cli.wait.verdict import ServiceVerdict, progress_lines


@dataclass(frozen=True, slots=True)
class Report:
    """The state of a wait: the `lines` and `phases` of a `ProgressDisplay`, and the verdicts whose problems explain them.

    `notes` are printed once, and stay on the screen.
    """

    lines: Mapping[str, str]
    phases: Mapping[str, str] = field(default_factory=dict)
    verdicts: Sequence[ServiceVerdict] = ()
    notes: Sequence[str] = ()
    services: Sequence[ServiceView] = ()

    @classmethod
    def of_services(cls, services: Sequence[ServiceView], verdicts: Sequence[ServiceVerdict]) -> Report:
        lines = progress_lines(without_causes(verdicts), services)
        return cls(lines, phases_of(services, verdicts), verdicts, services=services)


def follow(display: ProgressDisplay, reports: Generator[Report], hint: str) -> None:
    """Show `reports` until they end, and close the display. `hint` says how to go on after Ctrl-C."""
    causes = CauseReporter()
    report = Report({})
    try:
        with closing(reports):
            for report in reports:
                if report.notes:
                    display.note("\n".join(report.notes))
                display.show(report.lines, report.phases)
                for text in causes.news(report.verdicts):
                    display.note(text)
    except RolloutError as error:
        if isinstance(error, RolloutTimedOut):
            for text in causes.withheld(report.verdicts):
                display.note(text)
        if not error.is_log_shown:
            for text in causes.remaining(error):
                display.note(text)
        if isinstance(display, NullProgress):
            error.message += quote_log(error)
        else:
            error.log_quote = quote_log(error)
        raise
    except KeyboardInterrupt:
        display.close()
        click.echo(f"interrupted: {hint}", err=True)
        raise
    finally:
        display.close()
