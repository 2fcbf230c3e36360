"""Read-only queries about a service's rolling update."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack import UpdateConfig


def update_config_of(service: Service, rollout: Rollout | None) -> UpdateConfig:
    """Return the settings that a rollout follows. The rollback of a stack is an update, with settings of its own."""
    if rollout is None:
        return service.settings.update
    if rollout.state is RolloutState.ROLLBACK_STARTED:
        return service.settings.rollback
    restoration = service.current_restoration
    if restoration is not None and rollout.state in (RolloutState.UPDATING, RolloutState.PAUSED):
        return restoration.config
    return service.settings.update


def current_rollout(view: View, service: Service) -> Rollout | None:
    """Return the active or paused rollout of the service's current spec version, or None."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.spec_version != service.spec_version:
        return None
    return rollout if rollout.state in ACTIVE or rollout.state in PAUSED else None


def active_rollout(view: View, service: Service) -> Rollout | None:
    """Return the rollout in progress for the service's current spec version, or None."""
    rollout = current_rollout(view, service)
    return rollout if rollout is not None and rollout.state in ACTIVE else None
