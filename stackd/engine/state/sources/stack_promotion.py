"""The rules of `promote: stack`: what the upstream offers, and which stacks go together (design/sources).

The following source reads the upstream's newest commit, and a stack that hasn't passed waits as it would for an approval.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set

from msgspec.structs import replace

from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.sources.progress import progress_of, waits_of
from stackd.engine.state.sources.stack_groups import RevertGroups, divide_groups, linked_stacks
from stackd.engine.state.values import PrincipalKind
from stackd.engine.state.view import View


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
