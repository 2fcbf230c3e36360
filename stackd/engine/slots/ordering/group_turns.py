"""The order in which the services of a group take a release: broken ones first, and none after a failure (design/volumes).

A service's new version stays queued until its turn, so a restart in the meantime can't spread a bad release.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.engine.slots.ordering.members import Member, describe_override, describe_wait, members_of
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.state.model import Service
from stackd.engine.state.services.member_groups import group_name, peers_of
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.values import PAUSED, ROLLBACK_STATES, NextVersion
from stackd.engine.state.view import View


class GroupWait(NamedTuple):
    """The reason why a queued version waits. With an `error`, waiting alone won't help."""

    condition: str
    error: str = ""


def find_group_wait(view: View, service: Service) -> GroupWait | None:
    """Return what a service's queued version waits for within its group, or None."""
    version, peers = service.next, peers_of(view, service)
    if version is None or not peers:
        return None
    if (stop := next(_stopped_peers(view, version, peers), None)) is not None:
        return stop
    members = members_of(view, service)
    down = [one for one in members.missing if not one.serving or any(task.failures for task in one.serving)]
    updating = {one.name: rollout for one in peers if (rollout := active_rollout(view, one)) and not one.stop}
    if own := [one for one in down if one.service.id == service.id]:
        is_restarting = all(_is_only_restarting(view, one, version) for one in own)
        ahead = {name for name, rollout in updating.items() if is_restarting and not rollout.awaited}
    else:
        ahead = {*updating, *(one.service.name for one in down if one.service.next is not None)}
    if len(ahead) < members.parallelism:
        return None
    if awaited := next((one.awaited for one in updating.values() if one.awaited), ()):
        return GroupWait(f"{describe_wait(awaited)}; {describe_override(view, service, len(awaited))}")
    return GroupWait(f"waits until {min(ahead)} is updated, which is in the group {group_name(service)} too")


def _stopped_peers(view: View, version: NextVersion, peers: list[Service]) -> Iterator[GroupWait]:
    """Yield a wait for each service of the group whose update was paused or rolled back, and has got no newer version."""
    for peer in peers:
        rollout = view.rollouts.get(peer.id)
        if rollout is None or rollout.spec_version != peer.submitted.spec_version or rollout.started_at < version.at:
            continue
        if rollout.cause or rollout.state in ROLLBACK_STATES:
            yield GroupWait(f"waits for a working version of {peer.name}", rollout.message)
        elif rollout.state in PAUSED:
            yield GroupWait(f"waits for `stackd service resume {peer.name}`")


def _is_only_restarting(view: View, member: Member, version: NextVersion) -> bool:
    """Return True if a member has lost its task once since a release was submitted, which therefore isn't its fix."""
    for task in member.tasks:
        status = view.status_of(task.id)
        at, failures = (status.at, task.failures + 1) if is_terminal(status.state) else (task.created_at, task.failures)
        if at <= version.at or failures > 1 or task.spec == version.spec:
            return False
    return bool(member.tasks)


def peers_awaiting(view: View, service: Service) -> list[Service]:
    """Return the services of a group that wait for this broken one. Its fix must not wait for them in turn."""
    peers = peers_of(view, service)
    is_broken = peers and any(one.service.id == service.id and not one.serving for one in members_of(view, service).all)
    return peers if is_broken else []
