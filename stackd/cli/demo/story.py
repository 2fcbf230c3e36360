"""The steps of the demo. Each runs real commands, and raises StackdError unless it ends as announced."""

from __future__ import annotations

import asyncio
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress

import click

from stackd.api.control.service import TASKS, ListRequest
from stackd.base.control_characters import escape_controls
from stackd.base.errors import StackdError, Unavailable
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Invocation
from stackd.cli.core.output import raw_stream
from stackd.cli.demo.node import PROGRAMS, DemoNode
from stackd.cli.demo.traffic import Tally, steady_requests
from stackd.cli.wait.poll import poll_until

START_SECONDS = 300.0
"""Maximum time until the first response, including an image pull over a slow connection."""

EXIT_ROLLED_BACK = 6

FIRST_PAGE = "Hello from stackd"
SECOND_PAGE = "Hello from git"
REJECTED_PAGE = "Everything is on sale"

_POLL_INTERVAL_SECONDS = 0.1

_PROGRESS = re.compile(r"(?P<bar>\S+ +\[[#-]+\]).*? running  (?P<state>\S+( \S+)*)")
_DETAIL = re.compile(r"$|Source | +(placement|files|[\d.]+s) |URLs:| +shop_web +http")


def deploy_stacks(node: DemoNode, port: int) -> None:
    """Wait for the first commit to run. Raises RolloutFailed if a task can't start."""
    _heading("1. A node follows a git repository. Its shop.yaml has a web server and a worker.")
    tally, hint = Tally(), f"run `{PROGRAMS / 'stackd'} doctor` to check this host"

    def responds() -> str:
        node.check_running()
        with suppress(Unavailable), Invocation(host=node.host).daemon() as daemon:  # it may still be starting
            tasks = daemon.call(TASKS, ListRequest()).items
            for task in tasks:
                if task.error and task.state != "pending":  # the node would retry for minutes
                    log = "".join(f"\n  | {line}" for line in task.last_lines)
                    raise RolloutFailed("rollout.failed", f"cannot start {task.name}: {task.error}{log}", hint=hint)
            if tasks and all(task.state == "running" for task in tasks):
                tally.request(port, timeout_seconds=1)
        return tally.latest

    if not poll_until(responds, START_SECONDS, _POLL_INTERVAL_SECONDS):
        message = "; ".join((f"the shop did not respond within {START_SECONDS:g} s", *tally.failures))
        raise StackdError("demo.timeout", message, hint=hint)
    click.echo(f"   http://127.0.0.1:{port}/ responds: {tally.latest}")
    list(node.run("sync", "--wait"))


def push_good_commit(node: DemoNode, port: int) -> None:
    _heading("\n2. A good commit changes the greeting. A client sends requests all the time.")
    node.repository.edit_shop(FIRST_PAGE, SECOND_PAGE)
    _show(node, "plan", ".", "--show-values")
    _release(node, port, "Change the greeting", expect=0)


def push_bad_commit(node: DemoNode, port: int) -> None:
    _heading("\n3. A bad commit changes both services. Only the worker crashes, but the whole release is rolled back.")
    node.repository.edit_shop(SECOND_PAGE, REJECTED_PAGE)
    node.repository.edit_shop("QUEUE:", "QUEU:")
    _release(node, port, "Start the sale", expect=EXIT_ROLLED_BACK)


async def hand_over(node: DemoNode, port: int) -> None:
    """Suggest what to try, and serve the dashboard for as long as the node runs."""
    from stackd.web.server import serve_dashboard

    async with serve_dashboard(Invocation(host=node.host).daemon, 0, cluster_name="demo") as url:
        _heading("\n4. Your turn. Look at the dashboard, and repair the shop in another terminal:")
        click.echo(
            f"   . {shlex.quote(str(node.write_shell_setup()))}\n"
            "   stackd status\n"
            "   sed -i 's/QUEU:/QUEUE:/' shop.yaml\n"
            "   git commit -am 'Repair the shop' && git push && stackd sync --wait\n\n"
            f"   Shop:      http://127.0.0.1:{port}/\n"
            f"   Dashboard: {url}\n"
            "   That link works once, within five minutes; `stackd ui` makes another. Press Ctrl-C to stop and clean up."
        )
        while True:
            node.check_running()
            await asyncio.sleep(_POLL_INTERVAL_SECONDS)


def abridge(lines: Iterable[str]) -> Iterator[str]:
    """Shorten a command's output to one line for each step of a rollout, and a plan without its timeline."""
    step = None
    for line in lines:
        if _DETAIL.match(line):
            continue
        if not (progress := _PROGRESS.match(line)):
            yield line
        elif step != progress.group("bar", "state"):
            step = progress.group("bar", "state")
            yield progress[0]


def _release(node: DemoNode, port: int, subject: str, *, expect: int) -> None:
    with steady_requests(port) as tally:
        _echo_styled(f"   $ git commit -am {shlex.quote(subject)} && git push", fg="cyan")
        node.repository.push(subject)
        _show(node, "sync", "--wait", expect=expect)
    _echo_styled(f"   => {tally.describe()}", fg="red" if tally.failures else "green")
    tally.check(SECOND_PAGE)


def _show(node: DemoNode, *arguments: str, expect: int = 0) -> None:
    _echo_styled(f"   $ stackd {shlex.join(arguments)}", fg="cyan")
    with closing(node.run(*arguments, expect=expect)) as lines:
        for line in abridge(lines):
            click.echo(f"   {line}")


def _heading(text: str) -> None:
    _echo_styled(text, bold=True)


def _echo_styled(text: str, *, fg: str | None = None, bold: bool | None = None) -> None:
    """Print in color. The ordinary stream would show the codes of the style as text."""
    click.secho(escape_controls(text), file=raw_stream(), fg=fg, bold=bold)
