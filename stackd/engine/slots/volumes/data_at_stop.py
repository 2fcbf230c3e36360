"""Remembers across a stop which replicas' volumes only a working version has used (design/054)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.slots.slots import DesiredSpec, slots_of
from stackd.engine.state.model import Service
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.stops import DataAtStop
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes


def read_data_at_stop(view: View, service: Service, *, has_worked: bool) -> DataAtStop | None:
    """Return the record for a service that is being stopped, or None if it has no volumes or nothing is known about them."""
    working = service if has_worked else service.previous
    row = view.specs.get(working.spec) if working is not None else None
    if row is None or service.iteration or not persistent_volumes(row.spec):
        return None
    if has_worked:
        return DataAtStop(spec=row.digest)
    wanted, earlier = DesiredSpec(view, replace(service, spec=row.digest)), data_before_release(service)
    is_intact = dict.fromkeys(earlier.opened if earlier else (), False)
    for key, slot in slots_of(view, service).items():
        if used := [task for task in slot.tasks if task.desired is not TaskState.REMOVE and not slot.is_held(task)]:
            is_intact[key] = all(map(wanted.is_up_to_date, [task for task in used if task in slot.live] or used[-1:]))
    if earlier is None and not any(is_intact.values()):
        return None
    return DataAtStop(spec=row.digest, opened=tuple(key for key in sorted(is_intact) if not is_intact[key]))


def data_before_release(service: Service) -> DataAtStop | None:
    """Return the record of the last stop, if the service has a newer release and could still return to the version in it."""
    data, previous = service.data_at_stop, service.previous
    is_valid = data and previous and not previous.is_unproven and previous.spec == data.spec != service.spec
    return data if is_valid else None
