"""Finds the stacks that a source may not deploy, because it still has a definition that was rolled back (design/061)."""

from __future__ import annotations

from stackd.engine.outcome.causes import current_rollback
from stackd.engine.state.definitions import has_definition
from stackd.engine.state.manifest import StackManifest
from stackd.engine.state.model import Source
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


def _after_failure_action(view: View, stack: str) -> StackHold | None:
    """Return the hold on a release from which a service has rolled back by itself. It ends with that release."""
    history = view.stored_releases(stack)
    if not history or (row := view.manifests.get((release := history[-1]).manifest)) is None:
        return None
    for wanted in row.stack.services:
        service = view.service_named(f"{stack}_{wanted.name}")
        if service is None or service.override or (rollback := current_rollback(view, service)) is None:
            continue
        if not has_definition(view, service, wanted):
            return StackHold(
                stack=stack,
                definition=definition_of(view, row.stack),
                release=release.number,
                commit=release.label,
                at=rollback.started_at,
                principal=SYSTEM,
            )
    return None
