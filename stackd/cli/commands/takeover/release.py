"""`stackd release`: give the containers back that `apply --in-place` has taken over."""

from __future__ import annotations

import click

from stackd.api.control.service import NODES, REMOVE_STACK, NameRequest
from stackd.api.node import RELEASE, ReleaseRequest, ReleaseView
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound
from stackd.base.time import Duration
from stackd.cli.commands.takeover.from_swarm import SwarmReturn
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DEFAULT_WAIT, DURATION, example, output_option, override_option, own_host_option
from stackd.cli.render.formats import document
from stackd.cli.wait.poll import Sight, settle


@click.command(epilog=example("stackd release shop", "stackd release shop --timeout 1m"))
@click.argument("stack")
@override_option
@click.option("--timeout", type=DURATION, default=DEFAULT_WAIT, show_default=True, help="Stop waiting after this time.")
@output_option("table", "json")
@own_host_option
@pass_invocation
def release(invocation: Invocation, stack: str, override: bool, timeout: Duration) -> None:
    """Give the containers of STACK back to Compose or Swarm.

    Undoes `stackd apply --in-place`. Containers that were taken over go on without a restart, with their old names and restart
    policies. Those that had been replaced start again once their replacements are gone. A swarm runs its services again: those
    without data before stackd's tasks go, so that no request is lost. stackd then has no such stack; volumes stay. If it is
    interrupted, type it again.
    """
    with invocation.own_daemon() as daemon:
        swarm = SwarmReturn(daemon, stack)
        alone = len(daemon.call(NODES, Empty()).items) == 1
        begun = daemon.call(RELEASE, ReleaseRequest(stack=stack, step="begin")) if alone else ReleaseView()
        if not (begun.kept or begun.restored or swarm.services):
            hint = f"`stackd stack rm {stack}` removes a stack with its containers"
            raise NotFound("cli.release.nothing", f"nothing was taken over for the stack {stack}", hint=hint)
        swarm.begin()
        try:
            daemon.call(REMOVE_STACK, NameRequest(name=stack, override=override))
        except NotFound:
            pass  # an earlier call has come as far as this
        except BaseException:
            swarm.undo()
            if alone:
                daemon.call(RELEASE, ReleaseRequest(stack=stack, step="undo"))
            raise

        def look() -> Sight:
            left = swarm.go_on()
            if alone and not left:
                left = daemon.call(RELEASE, ReleaseRequest(stack=stack, step="finish")).waiting
            return Sight({one: f"{one}: not given back yet" for one in left}, done=not left)

        settle(invocation, look, timeout, f"type `stackd release {stack}` again")
    _print(invocation, ReleaseView(kept=begun.kept, restored=(*begun.restored, *swarm.services)))


def _print(invocation: Invocation, found: ReleaseView) -> None:
    if invocation.as_json:
        click.echo(document("Release", {"kept": found.kept, "restarted": found.restored}))
        return
    for name in found.kept:
        click.echo(f"{name}: goes on without a restart")
    for name in found.restored:
        click.echo(f"{name}: started again")
