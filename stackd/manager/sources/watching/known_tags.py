"""Compares a repository's release tags with those that its source knows, and says which are skipped (design/sources). No I/O.

A source follows its highest tag, so deleting that tag moves it to another. After a rollback, that move must not count as a
new release, which only a tag that was pushed since can be.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Source
from stackd.engine.state.values.known_tags import KnownTag, KnownTags
from stackd.engine.state.view import View
from stackd.gitops.git.tag_selector import MAX_LISTED, PRERELEASES, Tag, TagListing

MAX_SKIPPED = 5
"""Number of skipped tags that are named. `git push --tags` can bring a project's whole history."""


def review_tags(view: View, source: Source, listing: TagListing) -> KnownTags:
    """Return what to store about the tags that a poll has listed."""
    status = view.source_statuses.get(source.name)
    before = status.known_tags if status is not None else None
    ref = listing.selector.ref
    known = {(tag.name, tag.commit): tag for tag in (*before.selected, *before.prereleases)} if before is not None else {}
    if before is not None and (before.location, before.ref) == (source.location, ref):
        new = _new_tags(listing, listing.selected, before.selected)
        new += _new_tags(listing, listing.prereleases, before.prereleases)
    else:  # whoever sets a ref asks for its highest tag
        new = list(listing.selected[:1])
    # A skipped tag is named until the next tag arrives.
    candidates = new or [Tag(tag.name, tag.commit) for tag in known.values() if tag.skipped]
    named = [tag for tag in candidates if _why_skipped(listing, tag)][:MAX_SKIPPED]

    def describe(tag: Tag) -> KnownTag:
        record = known.get(tag) or KnownTag(name=tag.name, commit=tag.commit)
        if tag in new:
            record = replace(record, found_at=view.now)
        return replace(record, skipped=_why_skipped(listing, tag) if tag in named else "")

    selected = list(map(describe, listing.selected))
    if selected and _predates_rollback(view, source, selected[0]):
        hint = f"push a higher tag, delete this one, or deploy it with `stackd sync {source.name} --retry`"
        selected[0] = replace(selected[0], skipped=f"it existed before the rollback ({hint})")
    prereleases = tuple(map(describe, listing.prereleases))
    return KnownTags(location=source.location, ref=ref, selected=tuple(selected), prereleases=prereleases)


def skips_highest(tags: KnownTags | None) -> bool:
    """Return True if a source must stay where it is, although it has a tag to follow."""
    return tags is not None and bool(tags.selected) and bool(tags.selected[0].skipped)


def _new_tags(listing: TagListing, listed: Sequence[Tag], known: Sequence[KnownTag]) -> list[Tag]:
    """Return the tags that were pushed or moved. One that only takes the place of a deleted tag in a full list was neither."""
    old = {(tag.name, tag.commit) for tag in known}
    new = [tag for tag in listed if tag not in old]
    if len(known) < MAX_LISTED:
        return new
    rank = listing.selector.with_prereleases().rank_of
    return [tag for tag in new if rank(tag.name) >= rank(known[-1].name)]


def _why_skipped(listing: TagListing, tag: Tag) -> str:
    """Return the reason why a tag isn't followed, or "" if it is, or only gives the followed commit a second name."""
    if listing.selected and tag.commit == listing.selected[0].commit:
        return ""
    if tag in listing.prereleases:
        return f'a version with a hyphen is a pre-release, which counts only with the word "{PRERELEASES}" in the ref'
    if tag in listing.selected:
        return f"it is lower than {listing.selected[0].name}"
    return ""  # it was deleted


def _predates_rollback(view: View, source: Source, tag: KnownTag) -> bool:
    """Return True if following a tag would take a source that is rolled back to a commit which nobody has asked for since."""
    if source.hold is not None:
        rolled_back_at = source.hold.at
    else:
        times = (hold.at for hold in source.held_stacks if hold.at > source.resumed_at)
        rolled_back_at = max(times, default=Instant(0))
    if tag.found_at >= rolled_back_at:
        return False
    # The holds themselves decide about the commits that the source is at already.
    current = set()
    if source.hold is not None:
        current.add(source.hold.commit)
    if (status := view.source_statuses.get(source.name)) is not None:
        current.add(status.seen)
    if (latest := latest_revision(view, source.name)) is not None:
        current.add(latest.label)
    return tag.commit not in current
