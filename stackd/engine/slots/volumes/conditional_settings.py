"""Sets aside the update settings that depend on what only nodes know.

`x-stackd.update.unless_data` yields where nodes keep an anonymous volume, and `unless_silent` where a replica doesn't listen.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.slots.slots import is_running, spec_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import inner_ports
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.exclusive_data import keeps_exclusive_volume
from stackd.spec.stack.service import UnlessData


def order_yields(view: View, service: Service, rollout: Rollout | None = None, slot: int | None = None) -> bool:
    """Return True if a replica, or any, must be replaced stop-first, because its old and new task would share a volume."""
    return _yields(view, service, _order_key(rollout), slot)


def is_silent(view: View, service: Service, rollout: Rollout | None, tasks: Iterable[Task]) -> bool:
    """Return True if a replica with these tasks must be replaced stop-first, because it may be a worker or a scheduler."""
    if _order_key(rollout) not in service.settings.unless_silent:
        return False
    return not any(is_running(view, task) and inner_ports(service, view.status_of(task.id)) for task in tasks)


def _order_key(rollout: Rollout | None) -> UnlessData:
    if rollout is not None and rollout.state is RolloutState.ROLLBACK_STARTED:
        return UnlessData.ROLLBACK_ORDER
    return UnlessData.UPDATE_ORDER


def failure_action_yields(view: View, service: Service) -> bool:
    """Return True if a failed update must pause, because the new version may have migrated a volume."""
    return _yields(view, service, UnlessData.FAILURE_ACTION, None)


def _yields(view: View, service: Service, key: UnlessData, slot: int | None) -> bool:
    return key in service.settings.unless_data and keeps_exclusive_volume(view, service, spec_of(view, service.spec), slot)
