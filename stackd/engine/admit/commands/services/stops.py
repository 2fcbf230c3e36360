"""Admission of `stop` and `start`. Neither changes a definition, so neither is drift, and no sync undoes them.

See design/services.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.commands.services.rollout_pause import pause_service
from stackd.engine.admit.commands.services.runs import end_run
from stackd.engine.admit.inputs import Applied, PauseService, SetStopped
from stackd.engine.admit.refusal import Refusal, service_of, stack_of
from stackd.engine.orchestrate.served_ports import served_by_service
from stackd.engine.slots.jobs.attempts import is_protected, migrations_using, running_attempts
from stackd.engine.slots.ordering.start_order import dependencies_of
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.slots.volumes.data_at_stop import read_data_at_stop
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import ACTIVE, Principal, RolloutState
from stackd.engine.state.values.stops import Stop
from stackd.engine.state.view import View
from stackd.engine.update.rollout import put_rollout
from stackd.engine.update.versions import has_worked


def affected_services(view: View, given: SetStopped) -> list[Service]:
    """Return the services that a command names and, for a start, all that they depend on."""
    named = [service_of(view, name) for name in given.services]
    named += [one for name in given.stacks for one in view.services_of_stack(stack_of(view, name).name)]
    found: dict[str, Service] = {}
    for service in named:  # the list grows
        if service.id not in found and not service.is_shutting_down:
            found[service.id] = service
            named += () if given.stopped else dependencies_of(view, service.submitted)
    return sorted(found.values(), key=lambda one: one.name)


def set_stopped(draft: Draft, dirty: Dirty, given: SetStopped) -> Applied:
    stop = Stop(by=given.principal.name, at=draft.now)
    services = [one for one in affected_services(draft, given) if (one.stop is not None) != given.stopped]
    for service in services:
        if given.stopped:
            _stop(draft, dirty, service, stop, given.principal)
        else:
            _start(draft, dirty, service, given.principal)
        word = "stopped" if given.stopped else "started"
        draft.event(f"service.{word}", service.name, f"{word} by {stop.by}", stack=service.stack, principal=given.principal)
        dirty.mark([service.id])
    names = set(given.stacks) if given.stopped else {*given.stacks, *(one.stack for one in services)}
    stacks = [
        row for row in map(draft.stacks.get, sorted(names)) if row is not None and (row.stop is not None) != given.stopped
    ]
    for stack in stacks:
        if given.stopped or all(one.stop is None or one.removing for one in draft.services_of_stack(stack.name)):
            draft.put(replace(stack, stop=stop if given.stopped else None))
    return Applied(changed=bool(services or stacks), version=draft.next_version)


def _stop(draft: Draft, dirty: Dirty, service: Service, stop: Stop, principal: Principal) -> None:
    _check_may_stop(draft, service)
    rollout, worked = current_rollout(draft, service), has_worked(draft, service)  # the tasks that show it are about to go
    if rollout is not None and rollout.state is RolloutState.UPDATING and not service.removing:
        pause_service(draft, dirty, PauseService(name=service.name, principal=principal))
        stop = replace(stop, paused_rollout=rollout.generation)
    elif rollout is not None and rollout.state is RolloutState.PAUSED:
        _record_unreached_replicas(draft, service, rollout)
    data = read_data_at_stop(draft, service, has_worked=worked)
    service = replace(service, data_at_stop=data, served_at_stop=served_by_service(draft, service))
    service = replace(service, stop=stop, has_worked=worked, frozen="", version=draft.next_version)
    draft.put(service)
    end_run(draft, dirty, service, f"stopped by {stop.by}")


def _record_unreached_replicas(draft: Draft, service: Service, rollout: Rollout) -> None:
    """Store where the previous version still runs, so that `data_guard` lets a start bring those replicas back."""
    if service.previous is None:
        return
    if service.name not in draft.data_writers:
        return  # it has no data, or a manager is too old for the record
    old_tasks = (task for task in draft.each_task_of_service(service.id) if task.spec == service.previous.spec)
    running = {(task.slot, task.node_id) for task in old_tasks if is_live(task) and has_run(draft.status_of(task.id))}
    put_rollout(draft, rollout, unreached_at_stop=tuple(sorted({*rollout.unreached_at_stop, *running})))


def _check_may_stop(draft: Draft, service: Service) -> None:
    if service.one_off is not None:
        hint = f"run `stackd run --stop {service.name}`"
        raise Refusal("run.not_job", f"cannot stop {service.name}: it is a one-off command", hint)
    own = [service] if is_protected(draft, service) and any(running_attempts(draft, service)) else []
    for job in (*own, *migrations_using(draft, service, draft.next_version)):
        hint = f"run `stackd wait {job.name}` first, or interrupt it with `stackd run --stop {job.name}`"
        raise Refusal("run.in_progress", f"cannot stop {service.name}: the job {job.name} is running", hint)


def _start(draft: Draft, dirty: Dirty, service: Service, principal: Principal) -> None:
    runs = service.runs and replace(service.runs, served_until=draft.now)  # missed times start no run
    draft.put(replace(service, stop=None, runs=runs, updated_at=draft.now, version=draft.next_version))
    if (rollout := current_rollout(draft, service)) is None or service.removing:
        return
    if rollout.state in ACTIVE:
        put_rollout(draft, rollout, progress_at=draft.now)
    elif service.stop is not None and service.stop.paused_rollout == rollout.generation:
        pause_service(draft, dirty, PauseService(name=service.name, principal=principal, resume=True))
