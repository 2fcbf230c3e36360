"""Finds the stacks that a source may not deploy, because it still has a definition that was rolled back (design/061)."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.state.definitions import has_definition
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model import Service, Source
from stackd.engine.state.ownership import source_of
from stackd.engine.state.release_history import definition_of
from stackd.engine.state.releases import StackHold
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View


def hold_of(view: View, source: Source, stack: str) -> StackHold | None:
    """Return the hold that a rollback, a revert or a service's `failure_action` has put on a stack of `source`."""
    stored = next((hold for hold in source.held_stacks if hold.stack == stack), None)
    if stored is not None:
        return stored if stored.definition or stack in view.stacks else None
    return _after_failure_action(view, stack) if source_of(view, stack) == source.name else None


def holds_of(view: View, source: Source) -> list[StackHold]:
    """Return the holds on a source's stacks, in the order of their names."""
    services = filter(None, (view.services.get(outcome.key) for outcome in view.rolled_back_outcomes()))
    stacks = {hold.stack for hold in source.held_stacks} | {service.stack for service in services}
    return [hold for name in sorted(stacks) if (hold := hold_of(view, source, name)) is not None]


def is_rejected(view: View, source: Source, stack: StackManifest) -> bool:
    """Return True if `stack` is the definition that a hold keeps out."""
    hold = hold_of(view, source, stack.name)
    return hold is not None and hold.definition == definition_of(view, stack)


def keep_hold(draft: Draft, stack: str) -> None:
    """Store the hold after a `failure_action`, before a change outside a deployment erases the rollback that implies it."""
    source = draft.sources.get(source_of(draft, stack))
    if source is None or (hold := _after_failure_action(draft, stack)) is None:
        return
    holds = {one.stack: one for one in source.held_stacks}
    stored = holds.get(stack, hold)
    if stored.release == hold.release:
        fallbacks = {one.name: one for one in (*hold.fallbacks, *stored.fallbacks)}
        holds[stack] = replace(stored, fallbacks=tuple(fallbacks.values()))
        draft.put(replace(source, held_stacks=tuple(holds.values())))


def _after_failure_action(view: View, stack: str) -> StackHold | None:
    """Return the hold on a release from which a service has rolled back by itself. It ends with that release."""
    history = view.stored_releases(stack)
    if not history or (row := view.manifests.get((release := history[-1]).manifest)) is None:
        return None
    if not (found := list(_rollbacks_from(view, row.stack))):
        return None
    return StackHold(
        stack=stack,
        definition=definition_of(view, row.stack),
        release=release.number,
        commit=release.label,
        at=min(at for at, _ in found),
        principal=SYSTEM,
        fallbacks=tuple(fallback for _, fallback in found),
    )


def _rollbacks_from(view: View, stack: StackManifest) -> Iterator[tuple[Instant, ServiceManifest]]:
    """Yield when each service has rolled back by itself from its definition in `stack`, and to which one."""
    for wanted in stack.services:
        service = view.service_named(f"{stack.name}_{wanted.name}")
        if service is None or service.override or (rollback := current_rollback(view, service)) is None:
            continue
        if not has_definition(view, service, wanted):
            yield rollback.started_at, _running_definition(view, service, wanted)


def _running_definition(view: View, service: Service, rejected: ServiceManifest) -> ServiceManifest:
    """Return what a service runs. Prefer a release's form of it, which doesn't fix the content of external secrets."""
    rows = filter(None, (view.manifests.get(one.manifest) for one in view.stored_releases(service.stack)))
    released = (one for row in rows for one in row.stack.services if one.name == rejected.name)
    present = replace(rejected, spec=service.submitted.spec, settings=service.submitted.settings)
    return next((one for one in released if has_definition(view, service, one)), present)
