"""The services that a revision defines, and what has become of each since."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator, Set
from itertools import compress, pairwise
from typing import NamedTuple

from stackd.base.ids import ManifestDigest, RevisionId, ServiceId
from stackd.base.time import Instant
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View


class Membership(enum.Enum):
    DEFINED = enum.auto()
    """The service has the revision's definition."""
    UNDONE = enum.auto()
    """It is rolling back, or has rolled back, from that definition."""
    REPLACED = enum.auto()
    """It was removed, or has another definition."""


class Member(NamedTuple):
    """A service that a revision defines. `service` is None if it was removed since."""

    service: Service | None
    membership: Membership


class Scope(NamedTuple):
    """The definitions that are judged together: those of a whole revision, or of one stack's release.

    `id` is the revision's.
    """

    id: RevisionId
    created_at: Instant
    stacks: tuple[str, ...]
    manifests: tuple[ManifestDigest, ...]
    is_rollback: bool
    services: tuple[ServiceId, ...] = ()

    @classmethod
    def of_revision(cls, revision: Revision) -> Scope:
        return cls(
            id=revision.id,
            created_at=revision.created_at,
            stacks=revision.stacks,
            manifests=revision.manifests,
            is_rollback=revision.kind.is_rollback,
            services=revision.services,
        )

    @classmethod
    def of_release(cls, view: View, release: Release) -> Scope:
        is_rollback = bool(release.restores and release.label)
        if revision := view.revisions.get(release.revision):
            is_rollback = revision.kind.is_rollback
        return cls(
            id=release.revision,
            created_at=release.created_at,
            stacks=(release.stack,),
            manifests=(release.manifest,) if release.manifest in view.manifests else (),
            is_rollback=is_rollback,
        )


def judged_stacks(view: View, revision: Revision) -> set[str] | None:
    """Return the stacks that decide a revision's result. None means all, as for an `apply`, which names its stacks. A commit
    that changed none is judged by those that it `concerns`, or else by all that aren't `independent`. The stacks whose manual
    changes it has kept don't count.
    """
    if affected := affected_stacks(view, revision):
        return affected
    if revision.concerns:
        return set(revision.concerns).difference(revision.drifted)
    if revision.drifted or (revision.independent and not revision.changed):
        return set(revision.stacks).difference(revision.drifted, revision.independent)
    return None


def affected_stacks(view: View, revision: Revision) -> set[str]:
    """Return the stacks that a source's revision changed, and those that it updated for a config or secret of these."""
    if not (revision.source and revision.changed):
        return set()
    changed = set(revision.changed)
    if changed.issuperset(revision.stacks):
        return changed
    others = (row for row in map(view.services.get, revision.services) if row is not None and row.stack not in changed)
    return changed | {row.stack for row in others if not changed.isdisjoint(_file_owners(view, row))}


def _file_owners(view: View, service: Service) -> set[str]:
    container = spec_of(view, service.submitted.spec).container
    configs = {row.stack for one in container.configs if (row := view.configs.get(one.source))}
    return configs | {secret.stack for one in container.secrets if (secret := view.secrets.get(one.source))}


def members_of(view: View, scope: Scope, stacks: Set[str] | None = None) -> Iterator[Member]:
    """Yield the services that a revision defines, or only those of `stacks` if given. A rollback does not cover the existing
    jobs, which it leaves unchanged.
    """
    for service, wanted in _definitions(view, scope, stacks):
        if service is None or service.removing:
            yield Member(None, Membership.REPLACED)
        elif scope.is_rollback and service.iteration and service.revision != scope.id:
            continue
        elif wanted is not None and has_definition(view, service, wanted):
            yield Member(service, Membership.DEFINED)
        elif _is_undone(view, service, scope):
            yield Member(service, Membership.UNDONE)
        elif wanted is not None or service.override or later_revision(view, service, scope) is not None:
            yield Member(service, Membership.REPLACED)
        else:
            yield Member(service, Membership.DEFINED)


def _definitions(view: View, scope: Scope, stacks: Set[str] | None) -> Iterator[tuple[Service | None, ServiceManifest | None]]:
    """Yield each service of a revision with its definition. If the definitions are not stored, yield the services that the
    revision changed and the other services of its stacks, each without a definition.
    """
    digests: Iterable[ManifestDigest] = scope.manifests
    if stacks is not None:
        digests = compress(scope.manifests, map(stacks.__contains__, scope.stacks))  # both have the same order
    yield from _services_in(view, digests)
    if not scope.manifests:
        names = (name for name in scope.stacks if stacks is None or name in stacks)
        present = [row.id for stack in names for row in view.services_of_stack(stack) if not row.removing]
        rows = map(view.services.get, dict.fromkeys((*scope.services, *present)))
        yield from ((row, None) for row in rows if row is None or stacks is None or row.stack in stacks)


def _services_in(view: View, digests: Iterable[ManifestDigest]) -> Iterator[tuple[Service | None, ServiceManifest]]:
    for row in filter(None, map(view.manifests.get, digests)):
        yield from ((view.service_named(f"{row.stack.name}_{one.name}"), one) for one in row.stack.services)


def redefined_stacks(view: View, revision: Revision) -> set[str]:
    """Return the stacks that differ from the definitions that a source's revision has stored."""
    calls = {name: (digest,) for name, digest in zip(revision.stacks, revision.manifests, strict=True)}
    return {name for name, is_same in view.memoized(_is_as_defined, calls, revision.source).items() if not is_same}


def _is_as_defined(view: View, digest: ManifestDigest) -> bool:
    return all(row is not None and has_definition(view, row, wanted) for row, wanted in _services_in(view, (digest,)))


def later_revision(view: View, service: Service, revision: Revision | Scope) -> Revision | None:
    """Return the revision that last changed a service, if it is newer than `revision`."""
    other = view.revisions.get(service.revision)
    return other if other is not None and other.id != revision.id and other.created_at >= revision.created_at else None


def overtaking_release(view: View, stack: str, revision: Revision | Scope) -> Release | None:
    """Return the release that has replaced a revision's own before that had a result, although it may change no service."""
    for release, later in pairwise(view.stored_releases(stack)):
        if release.revision == revision.id and release.state is RevisionState.SUPERSEDED:
            return later
    return None


def _is_undone(view: View, service: Service, scope: Scope) -> bool:
    rollback = current_rollback(view, service)
    if rollback is None or service.next is not None:
        return False
    overtaking = overtaking_release(view, service.stack, scope)
    if overtaking is not None and overtaking.created_at > rollback.started_at:
        return False
    return rollback.started_at >= scope.created_at and later_revision(view, service, scope) is None
