"""The problem of a node whose `stackd node reboot` isn't finished. It is notified only once that has taken too long."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.base.ids import NodeId
from stackd.base.time import HOUR, MINUTE, Instant
from stackd.engine.state.nodes.absence import reboot_under_way
from stackd.engine.state.values import Availability
from stackd.engine.state.values.reboots import Reboot, RebootStage
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.manager.core.lookup import node_name

_USUAL_TIMES = {RebootStage.PREPARING: HOUR, RebootStage.REBOOTING: 15 * MINUTE, RebootStage.RETURNING: 15 * MINUTE}

_ACTIVITIES = {
    RebootStage.PREPARING: "`stackd node reboot` has begun to prepare it",
    RebootStage.REBOOTING: "`stackd node reboot` has told its host to reboot",
    RebootStage.RETURNING: "it is back, but `stackd node reboot` has yet to find everything whole",
}


def reboot_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    for node in view.nodes.values():
        reboot = reboot_under_way(view, node.id)
        if reboot is None:
            continue
        name = node_name(view, node.id)
        is_overdue = _is_overdue(reboot, now)
        effect = "its data is never replaced automatically"
        if node.availability is Availability.DRAIN:
            effect = f"it stays drained, and {effect}"
        end = f"stackd node update --availability {reboot.availability} {node_argument(view, node.id)}"
        yield ProblemView(
            level=ACT if is_overdue else KNOW,
            kind="reboot",
            subject=name,
            since=rfc3339(reboot.at),
            what=f"the reboot of {name} isn't finished",
            why=_ACTIVITIES[reboot.stage],
            effect=f"meanwhile {effect}",
            next=f"if that command has ended, repeat it, or end the reboot with `{end}`",
            expected=not is_overdue,
        )


def is_away_for_reboot(view: View, node_id: NodeId, now: Instant) -> bool:
    """Return True if a node was told to reboot so recently that its absence is no surprise."""
    reboot = reboot_under_way(view, node_id)
    return reboot is not None and reboot.stage is RebootStage.REBOOTING and not _is_overdue(reboot, now)


def _is_overdue(reboot: Reboot, now: Instant) -> bool:
    return now - reboot.at >= _USUAL_TIMES[reboot.stage]
