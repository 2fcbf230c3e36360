"""Remembers across a stop which replicas' volumes only a working version has used (design/services)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.slots.slots import DesiredSpec, Slot, slots_of
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.stops import DataAtStop
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes


def read_data_at_stop(view: View, service: Service, *, has_worked: bool) -> DataAtStop | None:
    """Return the record for a service that is being stopped, or None if it has no volumes or nothing is known about them."""
    working = service if has_worked else service.previous
    if working is None or service.iteration:
        return None
    row = view.specs.get(working.spec)
    if row is None or not persistent_volumes(row.spec):
        return None
    if has_worked:
        return DataAtStop(spec=row.digest)
    wanted = DesiredSpec(view, replace(service, spec=row.digest))
    earlier = data_before_release(service)
    is_intact: dict[SlotKey, bool] = {}
    if earlier is not None:
        is_intact = dict.fromkeys(earlier.opened, False)
    for key, slot in slots_of(view, service).items():
        if writers := _last_writers(slot):
            is_intact[key] = all(wanted.is_up_to_date(task) for task in writers)
    if earlier is None and not any(is_intact.values()):
        return None
    return DataAtStop(spec=row.digest, opened=tuple(key for key in sorted(is_intact) if not is_intact[key]))


def _last_writers(slot: Slot) -> list[Task]:
    """Return the tasks that use a replica's data, or else the last one that did."""
    used = [task for task in slot.tasks if task.desired is not TaskState.REMOVE and not slot.is_held(task)]
    live = [task for task in used if task in slot.live]
    return live or used[-1:]


def data_before_release(service: Service) -> DataAtStop | None:
    """Return the record of the last stop, if the service has a newer release and could still return to the version in it."""
    data = service.data_at_stop
    previous = service.previous
    if data is None or previous is None or previous.is_unproven:
        return None
    if data.spec != previous.spec or data.spec == service.spec:
        return None
    return data
