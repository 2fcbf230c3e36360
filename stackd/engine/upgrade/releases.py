"""Converts the deployment history of a cluster that is upgraded from an earlier stackd version (design/releases)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from stackd.engine.admit.commands.services.stack_objects import objects_of
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Config, Network, Revision, Secret, Stack
from stackd.engine.state.model.manifest import FileManifest, ServiceManifest, StackManifest, manifest_of
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.releases.history import definition_of
from stackd.engine.state.releases.holds import hold_after_failure_action
from stackd.engine.state.releases.records import next_release
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import Hold
from stackd.engine.state.view import View
from stackd.engine.upgrade.conversion import Conversion, is_below, storing
from stackd.engine.upgrade.implied_releases import implied_releases
from stackd.spec.stack import ExternalKind

_RELEASES_LEVEL = 8
_STORED_HOLDS_LEVEL = 9


def store_implied_releases(view: View) -> Iterator[Conversion]:
    """Store the releases of the stacks that have none.

    An implied release has the result of its whole revision. The leader's first step corrects that of a stack's current one.
    """
    stacks = {stack.name: stack for stack in view.stacks.values() if not view.stored_releases(stack.name)}
    if not stacks:
        return
    for name, implied in implied_releases(view, stacks.keys()).items():
        yield storing(*implied) if implied else partial(_store_running_release, stacks[name])


def _store_running_release(stack: Stack, draft: Draft) -> None:
    """Rebuild the release of a stack from what it runs, if its revision has lost its definitions."""
    if (revision := draft.revisions.get(stack.revision)) is None:
        return
    manifest = manifest_of(_running_manifest(draft, stack))
    if not manifest.stack.services:
        return
    draft.put(manifest)
    release = next_release(draft, (), stack.name, manifest.digest, revision)
    draft.put(replace(release, state=revision.state, finished_at=revision.finished_at, cause=revision.cause))


def _running_manifest(view: View, stack: Stack) -> StackManifest:
    """Build a manifest from a stack's current services, networks, configs and secrets."""
    services = (service.submitted for service in view.services_of_stack(stack.name) if not service.removing)
    objects = [record for kind in ExternalKind for record in objects_of(view, kind, stack.name) if not record.removing]
    return StackManifest(
        name=stack.name,
        owner=stack.owner,
        services=tuple(
            ServiceManifest(name=service.name.removeprefix(f"{stack.name}_"), spec=service.spec, settings=service.settings)
            for service in services
        ),
        networks=tuple(network.spec for network in objects if isinstance(network, Network)),
        configs=tuple(_file_manifest(config) for config in objects if isinstance(config, Config)),
        secrets=tuple(_file_manifest(secret) for secret in objects if isinstance(secret, Secret)),
    )


def _file_manifest(file: Config | Secret) -> FileManifest:
    manifest = FileManifest(name=file.name, digest=file.digest, labels=file.labels, template=file.template)
    if isinstance(file, Secret):
        return replace(manifest, driver=file.driver, driver_options=file.driver_options)
    return manifest


def hold_stacks_of_held_sources(view: View) -> Iterator[Conversion]:
    """Extend each hold that names only a commit to the stacks that its rollback has changed."""
    if not is_below(view, _RELEASES_LEVEL):
        return
    for source in view.sources.values():
        if source.hold is None or source.held_stacks:
            continue
        history = revisions_of(view, source.name)
        rejected = next((revision for revision in reversed(history) if not revision.kind.is_rollback), None)
        if rejected is not None and rejected.manifests:
            yield storing(replace(source, held_stacks=tuple(_holds_between(view, source.hold, rejected, history[-1]))))


def _holds_between(view: View, hold: Hold, rejected: Revision, restored: Revision) -> Iterable[StackHold]:
    """Yield a hold for each stack whose manifest differs between the rejected and the restored revision."""
    before = dict(zip(rejected.stacks, rejected.manifests, strict=False))
    after = dict(zip(restored.stacks, restored.manifests, strict=False))
    changed = sorted(name for name in before | after if before.get(name) != after.get(name))
    for name in changed:
        history = view.stored_releases(name)
        manifest = view.manifests.get(before.get(name, ""))
        yield StackHold(
            stack=name,
            definition=definition_of(view, manifest.stack) if manifest is not None else "",
            release=max((release.number for release in history if release.manifest == before.get(name)), default=0),
            commit=hold.commit,
            at=hold.at,
            principal=hold.principal,
        )


def store_implied_holds(view: View) -> Iterator[Conversion]:
    """Store the holds of the services that have rolled back by their `failure_action`, which 1.2 derived from the updates."""
    if not is_below(view, _STORED_HOLDS_LEVEL):
        return
    for service in view.services.values():
        rollback = current_rollback(view, service)
        if rollback is not None and not service.removing:
            yield partial(hold_after_failure_action, service=service, at=rollback.started_at)
