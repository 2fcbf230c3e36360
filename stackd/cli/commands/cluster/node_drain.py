"""The parts of `stackd node update` that concern a drain: its forecast, its question and its progress."""

from __future__ import annotations

import shlex
from collections.abc import Container, Iterator

import click

from stackd.api.control.actions import PLAN_ACTION, Action, ActionRequest
from stackd.api.control.plans import PLAN_NODE_LOSS, NodeLossView, PlanNodeLossRequest
from stackd.api.control.service import NODES, TASKS, ListRequest
from stackd.api.control.volumes import VOLUMES
from stackd.api.rpc.method import Empty
from stackd.api.views import MirrorState, MirrorView, NodeView
from stackd.base.errors import Refused, StackdError
from stackd.cli.core.confirm import ask
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.humanize import count
from stackd.cli.render.node_loss import shortfall_table
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import Availability

_TERMINAL_STATES = frozenset(state.word for state in TaskState if is_terminal(state))

_SCHEDULABLE = ("ready", Availability.ACTIVE)


def confirm_drain(invocation: Invocation, daemon: Daemon, target: NodeView, *, yes: bool) -> None:
    """Show what a drain would stop, and ask once. A script needs `--yes` only for databases and for undeclared data."""
    try:
        loss = _forecast(daemon, target)
    except StackdError as error:  # that must not prevent the drain
        click.echo(f"warning: cannot predict the effect of the drain: {error.message}", err=True)
        loss = NodeLossView(node=target.hostname, services=())
    if not _print_stops(daemon, target, loss) or yes:
        return
    if invocation.interactive:
        if not ask(invocation, "Drain the node now?"):
            raise Refused("node.drain.declined", "nothing was changed")
    elif tasks := tasks_needing_consent(loss):
        message = f"cannot drain {target.hostname} unasked: {', '.join(tasks)} would be down until the node is active again"
        raise Refused("node.drain.unconfirmed", message, hint="take one of the ways above, or add `--yes`")


def preview_drain(daemon: Daemon, target: NodeView, *, force: bool) -> dict[str, object]:
    """Show what a drain would do, or raise its refusal. Return the details for `-o json`."""
    if not force:  # the leader plans only a drain that waits
        plan = daemon.call(PLAN_ACTION, ActionRequest(action=Action.DRAIN, node=target.id))
        click.echo("\n".join(plan.lines), err=True)
    loss = _forecast(daemon, target)
    _print_stops(daemon, target, loss)
    if tasks := tasks_needing_consent(loss):
        click.echo(f"Without a terminal, the drain needs --yes to stop {', '.join(tasks)}.", err=True)
    return {"short_of_tasks": [short.service for short in loss.services], "needs_yes_for": tasks}


def _forecast(daemon: Daemon, target: NodeView) -> NodeLossView:
    return daemon.call(PLAN_NODE_LOSS, PlanNodeLossRequest(node=target.id, drain=True))


def tasks_needing_consent(loss: NodeLossView) -> list[str]:
    return sorted({*loss.databases, *(stop.task for stop in loss.stops)})


def _print_stops(daemon: Daemon, target: NodeView, loss: NodeLossView) -> bool:
    """Print a forecast, and the ways out for the tasks that their data would stop. Return True if there are such tasks."""
    for line in (*loss.left_behind, *loss.members):
        click.echo(f"warning: {line}", err=True)
    if loss.services:
        click.echo(f"While {target.hostname} is drained:\n{shortfall_table(loss)}", err=True)
    volumes = list(_volumes_in_the_way(daemon, target, {stop.volume for stop in loss.stops}))
    lines = [f"{', '.join(tasks)}: {how}" for tasks, how in volumes]
    lines += (f"{stop.task} has {stop.data}: {'; or '.join(stop.choices)}" for stop in loss.stops)
    listed = {task for tasks, _ in volumes for task in tasks} | {stop.task for stop in loss.stops}
    lines += (f"{task} is a database that no other node can run" for task in loss.databases if task not in listed)
    if lines:
        heading = f"These tasks will stop until {target.hostname} is active again, unless you move their volumes first:"
        click.echo("\n  ".join((heading, *lines)), err=True)
    for line in loss.mirrors:
        click.echo(f"note: {line}", err=True)
    return bool(lines)


def _volumes_in_the_way(daemon: Daemon, target: NodeView, described: Container[str]) -> Iterator[tuple[list[str], str]]:
    """Yield the tasks that each of a node's volumes would stop, with the command that moves it."""
    volumes = daemon.call(VOLUMES, Empty()).items
    held = (
        (one.name, [slot for slot in one.used_by if _is_replicated_task(slot)])
        for one in volumes
        if one.node_id == target.id and one.pins_tasks and one.name not in described
        if one.mirror is None or not one.mirror.can_switch
    )
    stopping = {name: slots for name, slots in held if slots}
    if not stopping:
        return
    candidates = [
        one.hostname
        for one in daemon.call(NODES, Empty()).items
        if one.id != target.id and (one.state, one.availability) == _SCHEDULABLE
    ]
    to = candidates[0] if len(candidates) == 1 else "NODE"
    mirrors = {volume.name: volume.mirror for volume in volumes if volume.mirror and volume.node_id == target.id}
    for name, slots in stopping.items():
        if name in mirrors:
            yield slots, _way_to_switch(mirrors[name])
            continue
        which = f" --node {target.hostname}" * (sum(one.name == name and bool(one.used_by) for one in volumes) > 1)
        arguments = f"{shlex.quote(name)}{which} --to {to}"
        by_hand = f"once it has stopped, copy the folder and run `stackd volume abandon {arguments}`"
        how = by_hand if name.startswith("/") else f"`stackd volume move {arguments}`"
        yield slots, how


def _way_to_switch(mirror: MirrorView) -> str:
    if mirror.state == MirrorState.WHOLE:
        activate = f"`stackd node update --availability active {mirror.secondary}`"
        return f"{mirror.secondary} has the second copy, but takes no tasks: {activate}"
    ways = "; or ".join(mirror.choices) if mirror.has_fault else "wait until `stackd volume ls` shows it as whole"
    return f"its mirror is {mirror.progress}, and can't switch over: {ways}"


def _is_replicated_task(slot: str) -> bool:
    """Return True if the task name has a slot number, i.e. the task doesn't belong to a global service."""
    return slot.rpartition(".")[2].isdigit()


def drain_progress(daemon: Daemon, node: NodeView) -> tuple[str, bool]:
    """Return the progress of a node drain, and True once it is complete. Tasks that are still stopping count as remaining."""
    left = sum(task.state not in _TERMINAL_STATES for task in daemon.call(TASKS, ListRequest(node=node.id)).items)
    if not left and not node.dns_wait:
        return "drained", True
    parts = [f"{count(left, 'task')} left"] if left else []
    if node.dns_wait:
        parts.append(node.dns_wait)
    if node.drain_waits_for:
        parts.append(f"waiting for the migration {', '.join(node.drain_waits_for)} (--force interrupts it)")
    if node.awaited_members:
        parts.append(f"waiting for the member {', '.join(node.awaited_members)} (--force risks the quorum)")
    if node.awaited_mirrors:
        parts.append(f"waiting for {' and '.join(node.awaited_mirrors)} to catch up (--force stops its services meanwhile)")
    if node.awaited_moves:
        parts.append(f"moving {', '.join(node.awaited_moves)} first")
    return ", ".join(parts), False
