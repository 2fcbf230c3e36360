"""Predicts the effect of a command for one service, stack or node, by running it on a copy of the state."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator

from stackd.api.control.plans import CommandPlan
from stackd.base.records import encode
from stackd.engine.admit.commands.stops import affected_services
from stackd.engine.admit.inputs import Input, Rejected, UpdateNode
from stackd.engine.admit.stop_inputs import SetStopped
from stackd.engine.forecast import RUNNING, STOPPED, Forecast, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.store import Store, View
from stackd.spec.changes import changed_fields, summarize_change


def plan_command(copy: Store, command: Input, name: str, abandoned: Callable[[], bool] = lambda: False) -> CommandPlan:
    """Return the effect of a command for the service `name`, or for a node. `copy` is modified.

    The digest covers which services are affected, their versions, and whether they converge. It leaves out the numbers of
    tasks, which change all the time during a rollout.
    """
    before = copy.freeze().view
    result = forecast(copy, (command,), before.now, abandoned=abandoned)
    if isinstance(reply := result.replies[0], Rejected):
        return CommandPlan(lines=(f"refused: {reply.message}",), digest=reply.code)
    lines: list[str] = []
    effect: list[object] = []
    for old in _affected(before, result.view, command, name):
        new = result.view.services.get(old.id) or old
        health = service_health(result.view, new)
        details = [*_changes(before, result.view, old.submitted, new.submitted), *_task_counts(result, new)]
        details += [] if health.converged else [f"afterwards: {health.message}"]
        lines += [f"~ {old.name}", *(f"    {one}" for one in details)] if details else []
        effect.append((old.id, old.submitted.spec_version, new.submitted.settings.replicas, health.converged))
    return CommandPlan(lines=tuple(lines), digest=hashlib.sha256(encode(effect)).hexdigest())


def _affected(before: View, after: View, command: Input, name: str) -> list[Service]:
    """Return the services that gain or lose tasks on a command's node, or its service and those that change with it."""
    if isinstance(command, UpdateNode):
        old, new = (
            Counter(one.service_id for one in view.tasks_of_node(command.id) if is_live(one)) for view in (before, after)
        )
        found = list(filter(None, map(before.services.get, (old - new) | (new - old))))
    elif isinstance(command, SetStopped):
        found = [one for one in affected_services(before, command) if (one.stop is not None) != command.stopped]
    else:
        named = before.service_named(name)
        pairs = ((row, after.services.get(row.id) or row) for row in (before.services_of_stack(named.stack) if named else ()))
        found = [row for row, later in pairs if row is named or row.submitted.spec != later.submitted.spec]
    return sorted(found, key=lambda row: row.name)


def _changes(before: View, after: View, old: Service, new: Service) -> Iterator[str]:
    specs = changed_fields(spec_of(before, old.spec), spec_of(after, new.spec))
    for change in (*changed_fields(old.settings, new.settings), *(one for one in specs if one[0] != "force")):
        key, was, will = summarize_change(*change)
        yield f"{key}: {was} -> {will}" if was or will else f"{key} changes"
    if new.stop != old.stop:
        yield "is started" if new.stop is None else "stays stopped until it is started"
    if new.override and not old.override:
        yield "the next commit or sync reverts this; to keep it, edit the stack file"


def _task_counts(result: Forecast, service: Service) -> Iterator[str]:
    counts = Counter(moment.action for moment in result.moments if moment.service_id == service.id)
    if counts[RUNNING] or counts[STOPPED]:
        yield f"tasks: {counts[RUNNING]} started, {counts[STOPPED]} stopped"
    if counts[RUNNING] and counts[STOPPED] and not service.iteration and result.lowest.get(service.id) == 0:
        yield "downtime: for a while no task runs"
