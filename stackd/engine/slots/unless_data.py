"""Sets aside the update settings that `x-stackd.update.unless_data` names, where nodes keep an anonymous volume."""

from __future__ import annotations

from stackd.engine.slots.slots import spec_of
from stackd.engine.state.exclusive_data import keeps_exclusive_volume
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack.service import UnlessData


def order_yields(view: View, service: Service, rollout: Rollout | None = None, slot: int | None = None) -> bool:
    """Return True if a replica, or any, must be replaced stop-first, because its old and new task would share a volume."""
    is_rollback = rollout is not None and rollout.state is RolloutState.ROLLBACK_STARTED
    return _yields(view, service, UnlessData.ROLLBACK_ORDER if is_rollback else UnlessData.UPDATE_ORDER, slot)


def failure_action_yields(view: View, service: Service) -> bool:
    """Return True if a failed update must pause, because the new version may have migrated a volume."""
    return _yields(view, service, UnlessData.FAILURE_ACTION, None)


def _yields(view: View, service: Service, key: UnlessData, slot: int | None) -> bool:
    return key in service.settings.unless_data and keeps_exclusive_volume(view, service, spec_of(view, service.spec), slot)
