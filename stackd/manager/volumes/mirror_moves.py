"""Moves the volumes of a mirror, which needs no backup: the other node gets the second copy, and then takes over."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable

from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import MoveVolumes
from stackd.engine.state.mirrors.waits import describe_wait
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values import Principal
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import Execute
from stackd.manager.core.lookup import node_name

POLL_SECONDS = 0.25

STALL_SECONDS = 600.0
"""Time without progress after which the command stops waiting. The move itself goes on."""


async def move_mirror(
    view: Callable[[], View], command: Execute, mirror: Mirror, to: NodeId, principal: Principal
) -> AsyncGenerator[str]:
    """Make `to` the primary of a mirror, and yield progress messages until it is. Raises StackdError."""
    await command(MoveVolumes(names=mirror.names, node=mirror.order.primary, to=to, principal=principal))
    node = node_name(view(), to)
    last_step = ""
    waited = 0.0
    while (current := view().mirrors.get(mirror.id)) is None or current.order.primary != to:
        if current is None or current.moves_to != to:
            raise Refused("volume.unsuitable", f"the move to {node} was called off", hint="run `stackd status`")
        step = _describe_progress(view(), current, node)
        if step != last_step:
            last_step = step
            waited = 0.0
            yield step
        if waited >= STALL_SECONDS:
            back = f"stackd volume move {mirror.names[0]} --to {node_name(view(), current.order.primary)}"
            hint = f"it goes on by itself; to call it off, run `{back}`"
            raise Refused("volume.mirror.state", f"the move to {node} makes no progress: {step}", hint=hint)
        await asyncio.sleep(POLL_SECONDS)
        waited += POLL_SECONDS


def _describe_progress(view: View, mirror: Mirror, node: str) -> str:
    if (wait := describe_wait(view, mirror)) is not None:
        return wait.message
    reports = list(filter(None, map(mirror.answer_of, mirror.nodes)))
    if failed := next((report for report in reports if report.any_error), None):
        return f"{node_name(view, failed.node_id)}: {failed.any_error}"
    if mirror.is_whole and mirror.order.secondary == mirror.moves_to:
        return f"waiting until {node} can run the services"
    return f"making the second copy on {node}: {max((report.synced_percent for report in reports), default=0)}%"
