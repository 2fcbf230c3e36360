"""Decides whether the stacks of `promote: stack` have passed in the upstream (design/sources). No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from stackd.base.time import Instant, after
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.staged_users import detection_time, judged_users
from stackd.engine.state.sources.progress import waits_of
from stackd.engine.state.sources.stack_groups import split_by_group
from stackd.engine.state.sources.stack_promotion import groups_of, upstream_of
from stackd.engine.state.values import RevisionState, TrialState
from stackd.engine.state.view import View


class Obstacle(NamedTuple):
    """The reason why `stack` isn't promoted. A healthy one passes at `until`, which is 0 while it isn't ready."""

    stack: str
    state: TrialState
    why: str
    until: Instant = Instant(0)


def obstacles(
    view: View, source: Source, offer: Revision, candidates: Mapping[str, Candidate], now: Instant
) -> dict[str, Obstacle]:
    """Return the worst obstacle in its group for each stack that may not be promoted at `now`."""
    upstream = upstream_of(view, source)
    listed, left, held = {*offer.stacks, *offer.held}, set(offer.left), {one.stack for one in upstream.held_stacks}
    needed = {name for stack in view.stacks.values() for name in stack.needs}

    def own_obstacle(row: Candidate) -> Obstacle | None:
        name = row.stack + upstream.suffix
        if row.hotfix:
            return Obstacle(row.stack, TrialState.HOTFIX, f"runs the hotfix {row.hotfix[:8]}")
        if name in left:
            return Obstacle(row.stack, TrialState.INCOMPLETE, f"is not deployed on {source.after} yet")
        if name in held:
            return Obstacle(row.stack, TrialState.FAILED, f"was rolled back on {source.after}")
        if name in listed and not row.healthy_since:
            return _health_obstacle(view, upstream, row)
        if row.approval is not None and row.approval.at_once:
            return None
        if row.unready:
            return Obstacle(row.stack, TrialState.HEALTHY, f"is not ready on {source.after}: {row.unready}")
        users = judged_users(view, row, upstream.suffix) if name in needed else []
        if user := _rolling_user(view, upstream, name, users):
            return Obstacle(row.stack, TrialState.HEALTHY, f"is needed by {user}, which is still rolling out on {source.after}")
        until = after(max(row.healthy_since, row.changed_at), max(source.after_time_ns, detection_time(view, users)))
        if until <= now:
            return None
        return Obstacle(row.stack, TrialState.HEALTHY, f"must stay healthy on {source.after}", until)

    found: dict[str, Obstacle] = {}
    for group in split_by_group(groups_of(candidates), candidates):
        if own := [one for name in group if (one := own_obstacle(candidates[name])) is not None]:
            found |= dict.fromkeys(group, min(own, key=_worst_first))
    return found


def _rolling_user(view: View, upstream: Source, stack: str, users: Sequence[str]) -> str:
    """Return one of the `users` of a stack whose change has yet to follow it, or "". That delays it, but restarts no clock."""
    if not users:
        return ""
    waiting = {wait.stack for wait in waits_of(view.source_statuses.get(upstream.name)) if wait.other == stack}
    for user in users:
        release = current_release(view, user)
        if user in waiting or (release is not None and release.state is RevisionState.ROLLING):
            return user
    return ""


def _worst_first(obstacle: Obstacle) -> tuple[int, bool, int]:
    has_known_end = bool(obstacle.until)
    return list(TrialState).index(obstacle.state), has_known_end, -obstacle.until


def _health_obstacle(view: View, upstream: Source, row: Candidate) -> Obstacle:
    for release in view.stored_releases(row.stack + upstream.suffix)[-1:]:
        if release.manifest != row.manifest or release.state is RevisionState.ROLLED_BACK:
            return Obstacle(row.stack, TrialState.FAILED, f"was rolled back on {upstream.name}")
        if release.state is RevisionState.FAILED:
            return Obstacle(row.stack, TrialState.FAILED, f"has failed on {upstream.name}")
        if release.state is RevisionState.ROLLING:
            return Obstacle(row.stack, TrialState.ROLLING, f"is still rolling out on {upstream.name}")
    if row.problem:
        return Obstacle(row.stack, TrialState.UNHEALTHY, f"has a problem on {upstream.name}: {row.problem}")
    return Obstacle(row.stack, TrialState.UNHEALTHY, f"is unhealthy, stopped or changed by hand on {upstream.name}")
