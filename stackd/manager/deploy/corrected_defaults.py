"""Keeps an upgrade from deploying a stack just because stackd now reads more from its file (design/stack-files). No I/O."""

from __future__ import annotations

from collections.abc import Set

from msgspec.structs import replace

from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.history import current_release, definition_of
from stackd.engine.state.releases.holds import is_rejected
from stackd.engine.state.view import View
from stackd.manager.deploy.compose_keys import apply_compose_keys
from stackd.manager.deploy.route_networks import with_route_networks
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.stack import NetworkSpec, StackSpec

_EARLIER_LEVELS = (8, 9)
"""The feature levels of the releases that read a `defaults` line with fewer corrections."""


def uncorrected(stack: StackSpec) -> StackSpec:
    """Return a stack as stackd 1.2 would have read it from the same files."""
    services = (
        replace(
            service, settings=service.without_corrections(service.settings), corrections=(), loose_pins=(), rollback_defaults=()
        )
        for service in stack.services
    )
    return replace(stack, services=tuple(services))


def defer_corrections(view: View, stack: StackSpec, manifest: StackManifest) -> StackManifest:
    """Return a source's stack as an earlier release read it if it is deployed or held in that form, or else unchanged."""
    if not any(service.corrections for service in stack.services):
        return manifest
    for level in _EARLIER_LEVELS:
        services = (
            replace(prepared, settings=service.without_corrections(prepared.settings, level))
            for service, prepared in zip(stack.services, manifest.services, strict=True)
        )
        earlier = replace(manifest, services=tuple(services))
        if _is_deployed_or_held(view, earlier):
            return earlier
    return manifest


def defer_single_runs(view: View, stack: StackSpec, prepared: PreparedStacks) -> StackSpec:
    """Return a source's stack without `runs_once_as` if it is deployed or held in that form, or else unchanged."""
    if not any(service.runs_once_as for service in stack.services):
        return stack
    earlier = replace(stack, services=tuple(replace(service, runs_once_as=None) for service in stack.services))
    (manifest,) = apply_compose_keys(view, (earlier,), prepared).prepared.manifests
    return earlier if _is_deployed_or_held(view, defer_corrections(view, earlier, manifest)) else stack


def with_due_route_networks(
    view: View, stack: StackSpec, prepared: PreparedStacks, bridges: Set[NetworkSpec]
) -> PreparedStacks:
    """Return a source's stack with the networks that its routes need, unless it is deployed or held without them."""
    connected = with_route_networks(view, (stack,), prepared, bridges)
    if connected is prepared:
        return prepared
    (manifest,) = apply_compose_keys(view, (stack,), prepared).prepared.manifests
    return prepared if _is_deployed_or_held(view, defer_corrections(view, stack, manifest)) else connected


def _is_deployed_or_held(view: View, manifest: StackManifest) -> bool:
    source = view.sources.get(manifest.owner.source)
    if source is not None and is_rejected(view, source, manifest):
        return True
    release = current_release(view, manifest.name)
    if release is None or (row := view.manifests.get(release.manifest)) is None:
        return False
    return definition_of(view, row.stack) == definition_of(view, manifest)
