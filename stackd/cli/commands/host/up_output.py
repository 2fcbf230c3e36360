"""Output of `stackd up`: a startup message, then a plain line on stderr whenever a service changes.

A separate thread watches the services over the node's socket, like any other client.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path

import click

from stackd import __version__
from stackd.api.control.service import WATCH, ListRequest
from stackd.base.errors import StackdError
from stackd.cli.core.invocation import Daemon


class DaemonProgressPrinter:
    """Prints the daemon's startup messages and the progress of its services while `stackd up` or `stackd daemon` runs in the
    foreground. Implements `stackd.daemon.Observer`.
    """

    def __init__(self, connect: Callable[[str], Daemon], *, watches: bool = True, interactive: bool = False) -> None:
        """Set up the output of a daemon that runs in the foreground. With `watches`, a line is also printed whenever a service
        changes; with `interactive`, the startup message explains what Ctrl-C does.
        """
        self._connect = connect
        self._watches = watches
        self._interactive = interactive
        self._client: Daemon | None = None
        self._watcher: threading.Thread | None = None

    def ready(self, socket: Path, executor: str) -> None:
        """Print that the daemon is accepting requests on `socket`. For `stackd up`, also start a thread that prints changes to
        services.
        """
        address = f"unix://{socket}"
        if not self._watches:
            click.echo(f"stackd {__version__} is running; API on {address}", err=True)
            if not executor:
                click.echo("Waiting for `stackd cluster init` or `stackd cluster join`.", err=True)
            return
        click.echo(f"stackd {__version__} is up with the {executor} executor; API on {address}", err=True)
        if self._interactive:
            click.echo("Ctrl-C stops the daemon and leaves tasks running; `stackd down` removes them.", err=True)
        self._client = self._connect(address)
        self._watcher = threading.Thread(target=self._watch, args=(self._client,), name="announcer", daemon=True)
        self._watcher.start()

    def note(self, message: str) -> None:
        """Print a one-sentence notice from the daemon to stderr."""
        click.echo(message, err=True)

    def close(self) -> None:
        """Stop watching the services' progress for `stackd up`. Nothing is printed afterwards."""
        if self._client is not None and self._watcher is not None:
            self._client.close()
            self._watcher.join(timeout=2)

    def _watch(self, client: Daemon) -> None:
        from stackd.cli.wait.progress import PlainProgress  # lazy imports: `stackd daemon` prints no progress
        from stackd.cli.wait.results import verdicts
        from stackd.cli.wait.verdict import RolloutExpectation, canary_phase, progress_lines

        lines = PlainProgress()
        try:
            for snapshot in client.stream(WATCH, ListRequest()):
                everything = RolloutExpectation(services=tuple(service.name for service in snapshot.items))
                phases = {service.name: phase for service in snapshot.items if (phase := canary_phase(service))}
                lines.show(progress_lines(verdicts(snapshot.items, everything), snapshot.items), phases)
        except StackdError:
            return  # the daemon is shutting down, and reports that itself
