"""Predicts the effect of a command for one service, stack or node, by running it on a copy of the state."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence

from stackd.api.control.plans import CommandPlan
from stackd.base.records import encode
from stackd.engine.admit.commands.services.stops import affected_services
from stackd.engine.admit.inputs import Input, SetStopped, UpdateNode
from stackd.engine.forecast import RUNNING, STOPPED, forecast
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.releases.stack_needs import all_dependent_stacks
from stackd.engine.state.store import Store, View
from stackd.engine.state.values import Availability
from stackd.manager.core.reply import accepted
from stackd.manager.deploy.plan_diff import is_same_definition
from stackd.manager.deploy.plan_failures import describe_revert
from stackd.spec.diff.changes import changed_fields, summarize_change
from stackd.spec.diff.entry_changes import summarize_entries


def plan_commands(copy: Store, commands: Sequence[Input], abandoned: Callable[[], bool]) -> CommandPlan:
    """Return the effect of commands for services or a node, or raise their refusal. `copy` is modified.

    The digest covers the affected services, their versions and changes, downtime, and whether they converge. It covers the
    numbers of tasks only for a node, because they change all the time during a rollout.
    """
    before = copy.freeze().view
    result = forecast(copy, commands, before.now, abandoned=abandoned)
    for reply in result.replies:
        accepted(reply)
    assert result.submitted is not None
    submitted = result.submitted.view
    affected = {row.name: row for command in commands for row in _affected(before, submitted, result.view, command)}
    counts = Counter((moment.service_id, moment.action) for moment in result.moments)
    lines: list[str] = []
    effect: list[object] = []
    for name, old in sorted(affected.items()):
        if (new := result.view.services.get(old.id)) is None:  # a one-off task has ended, or a removal has finished
            if old.one_off and any(map(_drains, commands)):
                lines += [f"~ {name}", "    the one-off task ends"]
                effect.append(old.id)
            continue
        health, started, stopped = service_health(result.view, new), counts[old.id, RUNNING], counts[old.id, STOPPED]
        asked = submitted.services.get(old.id) or new
        changes = list(_changes(before, submitted, old.submitted, asked.submitted))
        if not is_same_definition(asked.submitted, new.submitted):
            changes.append(describe_revert(result.failures.get(old.id)))
        if started and stopped and not new.iteration and result.lowest.get(old.id) == 0:
            changes.append("downtime: for a while no task runs")
        details = changes + [f"tasks: {started} started, {stopped} stopped"] * bool(started or stopped)
        details += [] if health.converged else [f"afterwards: {health.message}"]
        has_outage = stopped and not new.iteration and result.lowest.get(old.id) == 0
        if has_outage and (dependents := all_dependent_stacks(before, old.stack)):
            details.append(f"stacks that need {old.stack}: {', '.join(dependents)}")
        lines += [f"~ {name}", *(f"    {one}" for one in details)] if details else []
        moved = (started, stopped) if isinstance(commands[0], UpdateNode) else None
        effect.append(
            (old.id, old.submitted.spec_version, new.settings.replicas, old.iteration, changes, moved, health.converged)
        )
    return CommandPlan(lines=tuple(lines) or ("No task starts or stops.",), digest=effect_digest(commands, effect))


def _drains(command: Input) -> bool:
    return isinstance(command, UpdateNode) and command.availability is Availability.DRAIN


def effect_digest(*effect: object) -> str:
    return hashlib.sha256(encode(effect)).hexdigest()


def _affected(before: View, submitted: View, end: View, command: Input) -> list[Service]:
    """Return the services that gain or lose tasks on a command's node, or its service and those that change with it."""
    if isinstance(command, UpdateNode):
        old, new = (Counter(one.service_id for one in view.tasks_of_node(command.id) if is_live(one)) for view in (before, end))
        found = list(filter(None, map(before.services.get, (old - new) | (new - old))))
    elif isinstance(command, SetStopped):
        found = [one for one in affected_services(before, command) if (one.stop is not None) != command.stopped]
    else:
        named = before.service_named(getattr(command, "name", ""))
        rows = before.services_of_stack(named.stack) if named else ()
        pairs = ((row, submitted.services.get(row.id) or row) for row in rows)
        found = [row for row, later in pairs if row is named or row.submitted.spec != later.submitted.spec]
    return found


def _changes(before: View, after: View, old: Service, new: Service) -> Iterator[str]:
    specs = changed_fields(spec_of(before, old.spec), spec_of(after, new.spec))
    for change in (*changed_fields(old.settings, new.settings), *(one for one in specs if one[0] != "force")):
        key, was, will = summarize_change(*change)
        if was or will:
            yield f"{key}: {was} -> {will}"
        else:
            yield from [f"{key}: {entry}" for entry in summarize_entries(*change)] or [f"{key} changes"]
    if new.stop != old.stop:
        yield "is started" if new.stop is None else "stays stopped until it is started"
    if new.override and not old.override:
        yield "a sync or the next change to the stack reverts this; to keep it, edit the stack file"
