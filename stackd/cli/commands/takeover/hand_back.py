"""`stackd stack hand-back`: undo `stackd apply --in-place`, and return a stack to Docker Compose or Swarm."""

from __future__ import annotations

import click

from stackd.api.control.service import NODES, REMOVE_STACK, NameRequest
from stackd.api.node import RELEASE, ReleaseRequest, ReleaseView
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound
from stackd.base.time import Duration
from stackd.cli.commands.takeover.from_swarm import SwarmRelease
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DEFAULT_WAIT, DURATION, example, local_host_option, output_option, override_option
from stackd.cli.render.formats import document
from stackd.cli.wait.poll import PollResult, wait_with_progress


@click.command(epilog=example("stackd stack hand-back shop", "stackd stack hand-back shop --timeout 1m"))
@click.argument("stack")
@override_option
@click.option("--timeout", type=DURATION, default=DEFAULT_WAIT, show_default=True, help="Maximum time to wait.")
@output_option("table", "json")
@local_host_option
@pass_invocation
def hand_back(invocation: Invocation, stack: str, override: bool, timeout: Duration) -> None:
    """Return a stack to Docker Compose or Swarm.

    Undoes `stackd apply --in-place`. Adopted containers keep running, with their original names and restart policies. Replaced
    containers are restarted once their replacements have stopped. Swarm services are restarted; stateless ones start before the
    stackd tasks stop, so no requests are lost. The stack is then removed from stackd, and volumes are kept. If the command is
    interrupted, run it again.
    """
    with invocation.local_daemon() as daemon:
        swarm = SwarmRelease(daemon, stack)
        is_single_node = len(daemon.call(NODES, Empty()).items) == 1
        begun = daemon.call(RELEASE, ReleaseRequest(stack=stack, step="begin")) if is_single_node else ReleaseView()
        if not (begun.kept or begun.restored or swarm.services):
            hint = f"run `stackd stack rm {stack}` to remove the stack and its containers"
            raise NotFound("cli.release.nothing", f"stack {stack} has no containers that were taken over", hint=hint)
        swarm.begin()
        try:
            daemon.call(REMOVE_STACK, NameRequest(name=stack, override=override))
        except NotFound:
            pass  # an interrupted earlier run already removed the stack
        except BaseException:
            swarm.undo()
            if is_single_node:
                daemon.call(RELEASE, ReleaseRequest(stack=stack, step="undo"))
            raise

        def poll() -> PollResult:
            left = swarm.advance()
            if is_single_node and not left:
                left = daemon.call(RELEASE, ReleaseRequest(stack=stack, step="finish")).waiting
            return PollResult({one: f"{one}: not handed back yet" for one in left}, done=not left)

        wait_with_progress(invocation, poll, timeout, f"run `stackd stack hand-back {stack}` again")
    _print(invocation, ReleaseView(kept=begun.kept, restored=(*begun.restored, *swarm.services)))


def _print(invocation: Invocation, found: ReleaseView) -> None:
    if invocation.as_json:
        click.echo(document("Release", {"kept": found.kept, "restarted": found.restored}))
        return
    for name in found.kept:
        click.echo(f"{name}: kept running")
    for name in found.restored:
        click.echo(f"{name}: restarted")
