"""Finds the replicated systems whose members have all started on a rebuild's first host, and the moves that spread them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from stackd.api.views import WarningView
from stackd.base.ids import NodeId
from stackd.engine.orchestrate.member_waits import members_on
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.schedule.volume_affinity import ways_to_leave
from stackd.engine.slots.ordering.members import Member
from stackd.engine.slots.slots import node_matches, spec_of
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.task_data import users_of


class MemberMove(NamedTuple):
    service: str
    step: WarningView


def member_moves(view: View) -> Iterator[MemberMove]:
    """Yield the moves for each group that is on one node, although its files allow another that is declared and has joined."""
    declared = [entry.node_id for entry in declaration(view).nodes if entry.node_id in view.nodes]
    for home in declared:
        for members in members_on(view, home):
            nodes = {task.node_id for member in members.all for task in member.tasks}
            if nodes == {home}:
                yield from _spread(view, members.all, home, declared)


def _spread(view: View, members: Sequence[Member], home: NodeId, nodes: Sequence[NodeId]) -> Iterator[MemberMove]:
    counts = dict.fromkeys(nodes, 0) | {home: len(members)}
    for member in reversed(members):
        spec = spec_of(view, member.service.spec)
        emptier = [node for node in nodes if counts[node] + 1 < counts[home] and node_matches(view, spec, node)]
        if not emptier or _must_stay(view, member, members):
            continue
        fitting = [node for node in emptier if not why_unfit(view, [member.service], node)]
        destination = min(fitting or emptier, key=counts.__getitem__)
        counts[destination] += 1
        counts[home] -= 1
        message = f"{member.name} shares {node_argument(view, home)} with all other members of its group"
        yield MemberMove(member.service.name, WarningView(message=message, hint=_how_to_move(view, member, destination)))


def _must_stay(view: View, member: Member, members: Sequence[Member]) -> bool:
    """Return True if a member's file keeps it beside the others."""
    if member.service.settings.project_node:
        return True
    shared = {copy.key for other in members if other is not member for copy in other.copies}
    return any(copy.key in shared for copy in _pinning_copies(view, member))


def _pinning_copies(view: View, member: Member) -> list[Volume]:
    return [copy for copy in member.copies if users_of(view, copy, pinned=True)]


def _how_to_move(view: View, member: Member, destination: NodeId) -> str:
    node = node_argument(view, destination)
    if why := why_unfit(view, [member.service], destination):
        return f"prepare {node} for it: {why}"
    if not (copies := _pinning_copies(view, member)):
        return "keep the members apart with `max_replicas_per_node: 1`, or with a constraint for each service"
    hardest = max(copies, key=lambda copy: is_folder(copy.name))  # a move takes all volumes along, but no folder
    return ", or ".join(ways_to_leave(view, hardest, node))
