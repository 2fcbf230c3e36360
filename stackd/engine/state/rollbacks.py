"""Tells whether a service's newest version is a return to an earlier one."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.values import ROLLBACK_STATES
from stackd.engine.state.view import View


def is_rolled_back(view: View, service: Service) -> bool:
    """Return True if a service's latest change is its own rollback, by hand or by its failure action."""
    rollout = view.rollouts.get(service.id)
    return rollout is not None and rollout.state in ROLLBACK_STATES and rollout.spec_version == service.submitted.spec_version


def is_restored(view: View, service: Service) -> bool:
    """Return True if a rollback or a revert, of the service or of its stack, has given it its newest version."""
    if is_rolled_back(view, service):
        return True
    history = view.stored_releases(service.stack)
    if not history or not history[-1].restores:
        return False
    manifest = view.manifests.get(history[-1].manifest)
    return manifest is not None and any(restored.spec == service.submitted.spec for restored in manifest.stack.services)
