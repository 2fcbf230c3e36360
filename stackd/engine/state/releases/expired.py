"""Keeps the result of a release for as long as its revision, which is longer than its content is retained. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import asdict, replace

from stackd.engine.state.model import Revision
from stackd.engine.state.model.releases import ExpiredRelease, Release
from stackd.engine.state.view import View


def with_expired(revision: Revision, releases: Iterable[Release]) -> Revision:
    """Return a revision with the results of those of its releases that are being deleted."""
    return replace(revision, expired=(*revision.expired, *map(_summarize, releases)))


def history_around(view: View, stack: str, revision: Revision) -> list[Release]:
    """Return a stack's releases with the expired ones, which can't be deployed, oldest first.

    A stack that is created again may start at number 1. Only the series that `revision` has met is returned.
    """
    releases = list(view.stored_releases(stack))
    for row in view.revisions.values():
        releases += [_expand(expired, row) for expired in row.expired if expired.stack == stack]
    history: list[Release] = []
    for release in sorted(releases, key=lambda release: (release.created_at, release.number)):
        if history and release.number <= history[-1].number:
            if release.created_at > revision.created_at:
                break
            history = []
        history.append(release)
    return history


def _summarize(release: Release) -> ExpiredRelease:
    return ExpiredRelease(**{field: getattr(release, field) for field in ExpiredRelease.__struct_fields__})


def _expand(expired: ExpiredRelease, revision: Revision) -> Release:
    return Release(
        revision=revision.id,
        source=revision.source,
        author=revision.author,
        subject=revision.subject,
        principal=revision.principal,
        created_at=revision.created_at,
        finished_at=revision.finished_at,
        **asdict(expired),
    )
