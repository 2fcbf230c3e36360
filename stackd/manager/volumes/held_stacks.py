"""Keeps a limited user's backup from pausing or stopping the tasks of other stacks (design/032). No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from stackd.api.agent.volumes import HELD_STACKS_FEATURE
from stackd.api.views import WarningView
from stackd.base.errors import Refused
from stackd.engine.slots.data_users import DataUser, find_data_users
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.backup_folders import backed_up_data, reaches_folder
from stackd.engine.state.limited_access import limit_of, limits_of_authors
from stackd.engine.state.persistent_volumes import writable_mounts
from stackd.engine.state.slot_volumes import replica_volumes
from stackd.engine.state.status import Volume
from stackd.engine.state.task_data import data_of_task
from stackd.engine.state.values import SYSTEM, Principal
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import copy_on
from stackd.manager.volumes.views import unheld_warning


def held_stacks(view: View, principal: Principal, stack: str) -> tuple[str, ...] | None:
    """Return the stacks whose tasks a backup may hold, or None for all. `stack` is set if its settings ask for the backup."""
    own_limit = limit_of(view, principal)
    limits = [own_limit] if own_limit is not None else limits_of_authors(view, stack)
    if not limits:
        return None
    stacks = {service.stack for service in view.services.values()}
    return tuple(name for name in sorted(stacks) if all(limit.covers(name) for limit in limits))


def unheld_writers(view: View, copy: Volume, stacks: Collection[str] | None) -> tuple[str, ...]:
    """Return the names of the services outside `stacks` that can write to a copy."""
    writers = {user.service.name for user in _other_users(view, copy, stacks) if _can_write(view, user, copy.name)}
    return tuple(sorted(writers))


def check_node_spares_others(view: View, copy: Volume, stacks: Collection[str] | None) -> None:
    """Raise Refused if a copy's node is too old to leave the tasks outside `stacks` alone."""
    status = view.node_statuses.get(copy.node_id)
    if status is None or HELD_STACKS_FEATURE in status.description.features:
        return
    if others := _other_users(view, copy, stacks):
        message = f"cannot back up {copy.name}: the older stackd on {copy.hostname} would interrupt {others[0].service.name}"
        raise Refused("policy.limit", message, hint="upgrade that node, or ask an admin to make the backup")


def unheld_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each copy that other owners' tasks can change during a stack's scheduled backups."""
    copies = _copies_backed_up_without_dump(view, stack)
    if not copies:
        return
    stacks = held_stacks(view, SYSTEM, stack)
    for copy in copies:
        if writers := unheld_writers(view, copy, stacks):
            yield unheld_warning(copy, writers)


def _copies_backed_up_without_dump(view: View, stack: str) -> list[Volume]:
    """Find them by their tasks, because a new host folder has no record yet."""
    places = set()
    for service in view.services_of_stack(stack):
        if service.settings.backup is None or service.settings.backup.before or service.removing:
            continue
        names = set(backed_up_data(view, service.name, spec_of(view, service.spec), service.settings))
        for task in view.each_task_of_service(service.id):
            if task.node_id and is_live(task):
                places |= {(name, task.node_id) for name in data_of_task(view, task) if name in names}
    return [copy_on(view, name, node_id) for name, node_id in sorted(places)]


def _other_users(view: View, copy: Volume, stacks: Collection[str] | None) -> list[DataUser]:
    if stacks is None:
        return []
    return [user for user in find_data_users(view, copy.node_id, [copy.name]) if user.service.stack not in stacks]


def _can_write(view: View, user: DataUser, name: str) -> bool:
    container = replace(user.spec.container, mounts=tuple(writable_mounts(user.spec)))
    writing = replace(user.spec, container=container)
    return reaches_folder(writing, name) or name in replica_volumes(view, user.service.name, writing, user.task.slot)
