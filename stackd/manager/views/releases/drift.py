"""Compares what a stack runs with what its files ask for. A rollback counts only while they ask for what it undid. No I/O."""

from __future__ import annotations

from stackd.engine.outcome.causes import current_rollback
from stackd.engine.state.model import Service
from stackd.engine.state.model.releases import Release, StackHold
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.releases.history import releases_of
from stackd.engine.state.releases.holds import hold_of
from stackd.engine.state.rollbacks import is_rolled_back
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.view import View


def stack_hold(view: View, stack: str) -> StackHold | None:
    """Return the hold that keeps a deployed stack from what its source has, or None."""
    source = view.sources.get(source_of(view, stack))
    if source is None:
        return None
    return hold_of(view, source, stack)


def requested_release(view: View, stack: str) -> Release | None:
    """Return the release that a stack's files ask for: the one that a hold keeps out, or else the latest."""
    hold = stack_hold(view, stack)
    for release in reversed(releases_of(view, stack)):
        if hold is None or release.number == hold.release:
            return release
    return None


def has_left_definition(view: View, service: Service) -> bool:
    """Return True if a rollback or a manual change has left a service different from its stack's files."""
    if not service.override and current_rollback(view, service) is None:
        return False
    release = requested_release(view, service.stack)
    if release is None or (manifest := view.manifests.get(release.manifest)) is None:
        return True
    for wanted in manifest.stack.services:
        if view.full_service_name(service.stack, wanted.name) == service.name:
            return not has_definition(view, service, wanted)
    return True


def rescued_services(view: View, stack: str) -> list[str]:
    """Return the services that a person keeps off the version in their files, after a rollback or a failure."""
    row = view.stacks.get(stack)
    if row is None:
        return []
    services = filter(None, map(view.service_named, row.rescued))
    return [service.name for service in services if has_left_definition(view, service)]


def has_returned_by_hand(view: View, stack: str) -> bool:
    """Return True if manual changes have given every service of a held stack the definition that the hold keeps out."""
    services = [service for service in view.services_of_stack(stack) if not (service.removing or service.one_off)]
    if not any(service.override for service in services):
        return False
    release = requested_release(view, stack)
    if release is None or (manifest := view.manifests.get(release.manifest)) is None:
        return False
    wanted = {view.full_service_name(stack, service.name): service for service in manifest.stack.services}
    if wanted.keys() != {service.name for service in services}:
        return False
    return all(has_definition(view, service, wanted[service.name]) for service in services)


def is_kept_back(view: View, stack: str) -> bool:
    """Return True if a rollback of the stack, or a person's of one service, keeps it from what its files describe."""
    if stack_hold(view, stack) is not None:
        return True
    return any(
        is_rolled_back(view, service) for service in filter(None, map(view.service_named, rescued_services(view, stack)))
    )


def rollback_cause(view: View, service: Service) -> str:
    """Return the failure for which a service's latest change was rolled back, or "" if its stack was deployed again since."""
    rollback = current_rollback(view, service)
    if rollback is None or not rollback.cause:
        return ""
    release = requested_release(view, service.stack)
    if release is not None and release.created_at > rollback.started_at:
        return ""
    stack = view.stacks.get(service.stack)
    if stack is not None and stack.updated_at > rollback.started_at and not has_left_definition(view, service):
        return ""  # a sync has undone the manual change that failed
    return rollback.cause
