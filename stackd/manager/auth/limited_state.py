"""Filtered copies of the cluster state, from which the Docker API answers users who are restricted to some stacks."""

from __future__ import annotations

from stackd.engine.state.limited_access import LimitedAccess, NamedObject
from stackd.engine.state.model import Row
from stackd.engine.state.store import Store, Tables
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import TABLE_OF, View


class LimitedStates:
    """Builds copies of the cluster state that hold only a restricted user's stacks. They are cached until the state changes,
    because Docker clients poll.
    """

    def __init__(self) -> None:
        self._index = -1
        self._copies: dict[StackLimit, View] = {}

    def view(self, store: Store, limit: StackLimit) -> View:
        """Return a copy of the cluster state with only the services, tasks, networks, configs and secrets of the stacks that a
        user may access.
        """
        if store.index != self._index:
            self._index, self._copies = store.index, {}
        if limit not in self._copies:
            self._copies[limit] = _without_others(store, limit)
        return self._copies[limit]


def _without_others(store: Store, limit: StackLimit) -> View:
    view, copy = store.view, store.freeze().view
    assert isinstance(copy, Tables)
    access = LimitedAccess(view, limit)
    own = {service.id for service in access.own_services}
    objects: list[NamedObject] = [*view.networks.values(), *view.configs.values(), *view.secrets.values()]
    hidden: list[Row] = [
        *(task for task in view.tasks.values() if task.service_id not in own),
        *(service for service in view.services.values() if service.id not in own),
        *(row for row in objects if not access.sees_object(row)),
        *view.guests.values(),
    ]
    for row in hidden:
        copy.write(TABLE_OF[type(row)], row.key, None)
    return copy
