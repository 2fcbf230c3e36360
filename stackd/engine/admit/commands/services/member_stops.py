"""Admission of the drains, moves and backups that would stop or pause members (design/volumes)."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, Duration, after
from stackd.engine.admit.inputs import Applied, HoldCopy
from stackd.engine.admit.refusal import Refusal
from stackd.engine.orchestrate.member_waits import bound_members, members_on
from stackd.engine.slots.ordering.members import Member, describe_override, describe_wait, names_of
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.volumes.data_users import DataUser
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.services.member_groups import MEMBERS_HINT
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.update.rule import awaited_members

MEMBER_MISSING = "volume.member_missing"

RETURN_TIME = Duration(10 * MINUTE)
"""Time after which a backup stops waiting for a member that is starting, or whose node is drained."""


def check_drain(view: View, node_id: NodeId) -> None:
    """Raise Refusal if a drain would have to keep more members stopped than may be missing."""
    for members in members_on(view, node_id):
        bound, node = bound_members(view, members, node_id), node_argument(view, node_id)
        if len(bound) > members.parallelism and any(one.serving for one in bound):
            names = ", ".join(one.name for one in bound)
            message = (
                f"cannot drain {node}: {names} can run only there, and at most {members.parallelism} of them may be missing"
            )
            hint = (
                f"move members to other nodes first, or stop them all: `stackd node update --availability drain --force {node}`"
            )
            raise Refusal("node.drain.members", message, f"{hint}; {MEMBERS_HINT}")


def hold_copy(draft: Draft, dirty: Dirty, given: HoldCopy) -> Applied:
    """Begin or end the hold of a copy. Raises Refusal if its member must first wait for another."""
    if (copy := draft.volumes.get(f"{given.name}@{given.node}")) is None:
        return Applied(changed=False)
    for members in members_on(draft, given.node) if given.is_held else ():
        users = [one for one in members.all if copy in one.copies and one.serving]
        if len(users) > members.parallelism and not given.is_backup:
            message = f"cannot move {copy.name}: the members {', '.join(one.name for one in users)} would stop at once"
            raise Refusal("volume.in_use", message, describe_override(draft, users[0].service, len(users) - 1))
        awaited = awaited_members(members, (task for one in users for task in one.serving))
        if any(not given.is_backup or _is_returning(draft, one) for one in awaited):
            hint = describe_override(draft, awaited[0].service, len(awaited))
            raise Refusal(MEMBER_MISSING, describe_wait(names_of(awaited)), hint)
    holds = tuple(sorted({*copy.holds, given.token} if given.is_held else {*copy.holds} - {given.token}))
    draft.put(replace(copy, holds=holds))
    dirty.mark_waiting(row.id for holder in copy.holders if (row := draft.service_named(holder.service)) is not None)
    return Applied(changed=holds != copy.holds)


def members_preventing_stop(view: View, node_id: NodeId, users: Sequence[DataUser]) -> tuple[str, ...]:
    """Return the names of the missing members because of which a backup may only pause these tasks."""
    tasks = [user.task for user in users]
    return tuple(member.name for members in members_on(view, node_id) for member in awaited_members(members, tasks))


def _is_returning(view: View, member: Member) -> bool:
    """Return False for a missing member that is lost or broken. Backups matter most then, so they don't wait for it."""
    if member.serving or any(copy.holds for copy in member.copies):
        return True
    if (rollout := current_rollout(view, member.service)) is not None and rollout.cause:
        return False
    nodes = filter(None, (view.nodes.get(copy.node_id) for copy in member.copies))
    is_drained = any(node.availability is Availability.DRAIN for node in nodes)
    fresh = (task for task in member.tasks if task.failures <= 1 and not view.status_of(task.id).running_at)
    return any((task.node_id or is_drained) and not view.has_passed(after(task.created_at, RETURN_TIME)) for task in fresh)


def end_holds(draft: Draft) -> None:
    """End all holds, because their backups and moves have ended with the previous leader's sessions."""
    for copy in [one for one in draft.volumes.values() if one.holds]:
        draft.put(replace(copy, holds=()))
