"""The rules of `promote: stack`: which stacks go together, and whether they have passed in the upstream (design/sources).

The following source reads the upstream's newest commit, and a stack that hasn't passed waits as it would for an approval.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.time import Instant, after
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.sources.progress import progress_of, waits_of
from stackd.engine.state.sources.stack_groups import RevertGroups, divide_groups, linked_stacks, split_by_group
from stackd.engine.state.sources.staged_users import detection_time, judged_users
from stackd.engine.state.values import PrincipalKind, RevisionState, TrialState
from stackd.engine.state.view import View


class Obstacle(NamedTuple):
    """The reason why `stack` isn't promoted. A healthy one passes at `until`, which is 0 while it isn't ready."""

    stack: str
    state: TrialState
    why: str
    until: Instant = Instant(0)


def upstream_of(view: View, source: Source) -> Source:
    upstream = view.sources.get(source.after)
    assert upstream is not None, "a source that another follows can't be removed"
    return upstream


def newest_commit(view: View, source: str) -> Revision | None:
    """Return the latest revision that a source has deployed by itself, which excludes rollbacks and hotfixes."""
    rows = (row for row in view.revisions.values() if row.source == source and row.principal.kind is PrincipalKind.SOURCE)
    return max((row for row in rows if not row.is_hotfix), key=lambda row: (row.created_at, row.id), default=None)


def stack_offer(view: View, source: Source) -> Revision | None:
    """Return the upstream's revision whose stacks `source` takes one by one, or None if it takes whole commits."""
    offer = newest_commit(view, source.after) if source.after else None
    return offer if offer is not None and offer.promotes_stacks else None


def candidates_of(view: View, source: str) -> dict[str, Candidate]:
    return {row.stack: row for row in view.candidates.values() if row.source == source}


def groups_of(candidates: Mapping[str, Candidate]) -> dict[str, str]:
    return {name: row.group for name, row in candidates.items()}


def linked_groups(view: View, source: Source) -> dict[str, str]:
    """Return the group in which each linked stack is promoted, by its name with the suffix of `source`."""
    return {name + source.suffix: row.group for name, row in candidates_of(view, source.name).items() if row.group}


def with_linked(candidates: Mapping[str, Candidate], stacks: Iterable[str]) -> set[str]:
    """Return `stacks` and all that go with them."""
    return linked_stacks(groups_of(candidates), stacks)


def link(candidates: dict[str, Candidate], stacks: Iterable[str]) -> None:
    """Merge the groups of `stacks`. A group is named after its first member."""
    members = sorted(with_linked(candidates, stacks))
    candidates.update({name: replace(candidates[name], group=members[0]) for name in members})


def unlink_promoted(candidates: dict[str, Candidate], pending: Set[str]) -> None:
    """Dissolve the groups that have no `pending` stack."""
    for name in candidates.keys() - with_linked(candidates, pending):
        candidates[name] = replace(candidates[name], group="", is_unread=False)


def _divide_links(candidates: dict[str, Candidate], suffix: str, division: RevertGroups) -> None:
    """Keep only the links between stacks that would be reverted together. `division` has their names with `suffix`."""
    linked = {name + suffix: row.group for name, row in candidates.items() if row.group}
    for group in divide_groups(linked, division):
        members = sorted(stack.removesuffix(suffix) for stack in group)
        candidates.update({name: replace(candidates[name], group=members[0]) for name in members})


def as_changed(row: Candidate, offer: Revision) -> Candidate:
    """Return a candidate that the commit of `offer` has changed."""
    approval = row.approval if row.approval is not None and row.approval.commit == offer.label else None
    return replace(row, changed_at=offer.created_at, approval=approval)


def after_reading(
    view: View,
    source: Source,
    offer: Revision,
    definitions: Mapping[str, str],
    pending: Set[str],
    division: RevertGroups | None,
) -> dict[str, Candidate]:
    """Return the candidates once `source` has read the commit of `offer`. It found `definitions`, and doesn't run those that
    are `pending`. A change that the upstream hasn't run, such as one to production's overlay, is linked to its commit here.
    """
    known, status = candidates_of(view, source.name), view.source_statuses.get(source.after)
    suffix = upstream_of(view, source).suffix
    origins = {one.stack.removesuffix(suffix): one.commit for one in waits_of(status)}
    held = (change for change in progress_of(status).pending if not (change.gates or change.is_interrupted))  # for their data
    origins |= {change.stack.removesuffix(suffix): change.commit for change in held}
    untested: defaultdict[str, set[str]] = defaultdict(set)
    rows = {}
    for name in sorted(known.keys() | definitions.keys()):
        row, definition = known.get(name) or Candidate(source=source.name, stack=name), definitions.get(name, "")
        if definition != row.definition:
            row = as_changed(row, offer) if not row.is_unread else replace(as_changed(row, offer), changed_at=row.changed_at)
            if name in pending and not row.is_unread:
                untested[origins.get(name) or offer.label].add(name)
        rows[name] = replace(row, definition=definition, is_unread=False, hotfix=row.hotfix if name in pending else "")
    if offer.label in untested:
        untested[offer.label] |= {name for name, row in known.items() if row.is_unread}
    for stacks in untested.values():
        link(rows, stacks)
    if division is not None:
        _divide_links(rows, source.suffix, division)
    unlink_promoted(rows, pending)
    return rows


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
