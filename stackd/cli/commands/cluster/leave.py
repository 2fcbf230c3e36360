"""`stackd cluster leave`: take this node out of its cluster, after a warning about the data that only this node has."""

from __future__ import annotations

from concurrent.futures import Future

import click

from stackd.api.node import LEAVE_CLUSTER, LOCAL_NODE, PLAN_LEAVE_CLUSTER, LeaveClusterRequest, LocalNodeView
from stackd.api.rpc.method import Empty
from stackd.base.control_characters import escape_line
from stackd.base.errors import StackdError
from stackd.base.time import Duration
from stackd.cli.commands.cluster.join import FOLLOW_UP_HINT
from stackd.cli.core.confirm import confirm, yes_option
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, local_host_option
from stackd.cli.core.width import wrap
from stackd.cli.render.results import report, result_option
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.util.threads import run_detached

_UNCHECKED = (
    "warning: cannot check whether this node has the only copy of a volume: the managers don't answer",
    "  hint: on a manager, run `stackd volume ls`, and move this node's volumes with `stackd volume move`",
)


@click.command(epilog=example("stackd cluster leave", "stackd cluster leave --force"))
@click.option(
    "--force",
    is_flag=True,
    help="Leave even if no manager responds, or if this manager is needed for quorum. Its copy of the cluster state is lost.",
)
@yes_option
@result_option
@local_host_option
@pass_invocation
def leave(invocation: Invocation, force: bool, yes: bool) -> None:
    """Leave the cluster.

    The node's tasks are stopped and rescheduled on other nodes. A manager can leave only if the others keep a quorum.

    Volumes stay on this host, and their services wait for them, even with `when_lost: restore`. So if the node has data in use,
    the command first shows how to move it, and asks for confirmation.
    """
    request = LeaveClusterRequest(force=force)
    with invocation.local_daemon() as daemon:
        if warnings := _data_warnings(daemon, request):
            click.echo(wrap("\n".join(map(escape_line, warnings))), err=True)
            confirm(invocation, "Leave the cluster anyway?", yes=yes)
        left = run_detached(lambda: daemon.call(LEAVE_CLUSTER, request), "leave")
        wait_with_progress(invocation, lambda: _poll_leave(daemon, left), Duration(0), FOLLOW_UP_HINT)
        left.result()
    report("self", "Node left the cluster.")


def _data_warnings(daemon: Daemon, request: LeaveClusterRequest) -> list[str]:
    """Return the lines that name the data in use on this node. A check that fails doesn't prevent the leave."""
    try:
        plan = daemon.call(PLAN_LEAVE_CLUSTER, request)
    except StackdError as error:
        if request.force:
            return []
        if error.code == "daemon.leave.unchecked":
            return list(_UNCHECKED)
        raise
    lines = []
    for warning in plan.warnings:
        lines += [f"warning: {warning.message}", f"  hint: {warning.hint}"]
    if lines:
        lines.append(plan.effect)
    return lines


def _poll_leave(daemon: Daemon, left: Future[LocalNodeView]) -> PollResult:
    """Poll the progress of leaving the cluster. The node isn't queried once it has left."""
    if left.done():
        return PollResult({}, True)
    local_node = daemon.call(LOCAL_NODE, Empty())
    return PollResult({"node": f"{local_node.state}: {local_node.doing}"} if local_node.doing else {}, False)
