"""Converts the releases and holds of earlier versions, and stands in for holds while a manager runs 1.1 (design/061)."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.engine.admit.commands.services.stack_objects import objects_of
from stackd.engine.admit.inputs import DeployCommit
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.outcome.revision_results import has_rolled_back_service
from stackd.engine.outcome.revisions import keep_manifests, latest_revision
from stackd.engine.slots.releases.manifest_retention import entry_has_space
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Config, Network, Revision, Secret, Stack
from stackd.engine.state.model.manifest import FileManifest, ServiceManifest, StackManifest
from stackd.engine.state.model.releases import RELEASES_LEVEL, Release, StackHold
from stackd.engine.state.releases.history import definition_of, release_histories
from stackd.engine.state.releases.holds import hold_after_failure_action
from stackd.engine.state.releases.records import next_release
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import Hold
from stackd.engine.state.view import View
from stackd.spec.stack import ExternalKind


def store_implied_releases(draft: Draft) -> None:
    """Store the releases of the stacks that have none yet, over as many log entries as that takes."""
    if not draft.supports(RELEASES_LEVEL):
        return
    known = {release.stack for release in draft.releases.values()}
    stacks = {row.name: row for row in draft.stacks.values() if row.name not in known}
    for name, implied in release_histories(draft, stacks).items():
        if not entry_has_space(draft):
            return
        history = implied or _running_release(draft, stacks[name])
        for release in history:
            draft.put(release)
        if history and not history[-1].has_worked:  # that may be another stack's result, so have it judged again
            draft.unfilled.update((service.id, None) for service in draft.services_of_stack(name)[:1])


def _running_release(draft: Draft, stack: Stack) -> list[Release]:
    """Rebuild the release of a stack from what it runs, if its revision has lost its definitions."""
    if (revision := draft.revisions.get(stack.revision)) is None:
        return []
    running = _running_manifest(draft, stack)
    if not running.services or not (kept := keep_manifests(draft, [running])):
        return []
    release = next_release(draft, (), stack.name, kept[0], revision)
    return [replace(release, state=revision.state, finished_at=revision.finished_at, cause=revision.cause)]


def _running_manifest(view: View, stack: Stack) -> StackManifest:
    def file(row: Config | Secret) -> FileManifest:
        return FileManifest(name=row.name, digest=row.digest, labels=row.labels, template=row.template)

    services = (row.submitted for row in view.services_of_stack(stack.name) if not row.removing)
    objects = [row for kind in ExternalKind for row in objects_of(view, kind, stack.name) if not row.removing]
    secrets = (row for row in objects if isinstance(row, Secret))
    return StackManifest(
        name=stack.name,
        owner=stack.owner,
        services=tuple(
            ServiceManifest(name=row.name.removeprefix(f"{stack.name}_"), spec=row.spec, settings=row.settings)
            for row in services
        ),
        networks=tuple(row.spec for row in objects if isinstance(row, Network)),
        configs=tuple(file(row) for row in objects if isinstance(row, Config)),
        secrets=tuple(replace(file(row), driver=row.driver, driver_options=row.driver_options) for row in secrets),
    )


def hold_stacks_of_held_sources(draft: Draft) -> None:
    """Extend each hold from below `RELEASES_LEVEL`, which names only a commit, to the stacks that its rollback has changed."""
    for source in list(draft.sources.values()):
        history = revisions_of(draft, source.name)
        rejected = next((row for row in reversed(history) if not row.kind.is_rollback), None)
        if source.hold is not None and rejected is not None and rejected.manifests:
            draft.put(replace(source, held_stacks=tuple(_holds_between(draft, source.hold, rejected, history[-1]))))


def _holds_between(view: View, hold: Hold, rejected: Revision, restored: Revision) -> Iterable[StackHold]:
    before, after = (dict(zip(row.stacks, row.manifests, strict=False)) for row in (rejected, restored))
    changed = sorted(name for name in before | after if before.get(name) != after.get(name))
    for name, history in release_histories(view, changed).items():
        row = view.manifests.get(before.get(name, ""))
        yield StackHold(
            stack=name,
            definition=definition_of(view, row.stack) if row is not None else "",
            release=max((one.number for one in history if one.manifest == before.get(name)), default=0),
            commit=hold.commit,
            at=hold.at,
            principal=hold.principal,
        )


def rolled_back_before(view: View, given: DeployCommit) -> Revision | None:
    """Return the record of a git source's latest deployment if it was rolled back and the automatic sync is trying the same
    commit again. Only a user may retry that commit. From `RELEASES_LEVEL`, only the stack is held.
    """
    latest = latest_revision(view, given.source)
    if latest is None or latest.label != given.label or not set(latest.left) <= set(given.left):
        return None  # a stack that had to wait is still owed its change
    return latest if has_rolled_back_service(view, latest) else None


def store_implied_holds(draft: Draft) -> None:
    """Store the holds after `failure_action: rollback`, which a leader with version 1.2 only derives from the rollouts."""
    for service in list(draft.services.values()):
        rollback = current_rollback(draft, service)
        if rollback is not None and not service.removing:
            hold_after_failure_action(draft, service, rollback.started_at)
