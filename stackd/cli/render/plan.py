"""Text and Markdown output of `stackd plan`, a deployment dry run: the changed fields with their stack file lines, the rollout
steps and the minimum number of running tasks. No I/O.

Every service starts with `+`, `~`, `-` or `!`, so the output doesn't depend on colour.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec

from stackd.api.views import ChangeView, PlanStepView, PlanView, ServicePlanView, ViolationView
from stackd.base.control_characters import escape_line
from stackd.base.errors import Forbidden, Position, Problem, Refused
from stackd.base.formatting import format_short_duration
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.waiting import describe_deferrals
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import warning_lines
from stackd.cli.render.humanize import count, format_times
from stackd.redaction.plan_entries import as_written, format_place, format_values, located
from stackd.redaction.plan_facts import entry_lines, heading, listed_services, object_lines, rollout_notes, task_effect
from stackd.redaction.plan_values import hide_values, mask_variables
from stackd.redaction.plan_words import key_in_words, reason_in_words
from stackd.redaction.render import code_block
from stackd.spec.diagnostics.problems import in_file_order

if TYPE_CHECKING:  # `stackd rollback` prints plans, but needs no parser
    from stackd.cli.stack_loading import StackFile

STEPS_SHOWN = 12
"""Maximum number of predicted rollout steps, such as a task starting or stopping, that `stackd plan` shows per service. `-o
wide` shows all steps.
"""

_VALUE_WIDTH = 60


def annotate_plan(plan: PlanView, files: Iterable[StackFile]) -> PlanView:
    """Return `plan`, the result of a deployment dry run, with changed fields renamed to their stack file keys. Each change, and
    each setting that the cluster's security policy forbids, also gets its file and line.
    """
    services = tuple(map(as_written, plan.services))
    return locate_plan(msgspec.structs.replace(plan, services=services), files)


def public_plan(plan: PlanView, files: Sequence[StackFile]) -> PlanView:
    """Annotate a plan, and hide the values in it that are not written in `files`."""
    plan = annotate_plan(hide_values(plan, (file.spec for file in files)), files)
    plan = mask_variables(plan, [pair for file in files for pair in file.loaded.variables])
    return msgspec.structs.replace(plan, values_hidden=True)


def locate_plan(plan: PlanView, files: Iterable[StackFile]) -> PlanView:
    """Add file and line positions from `files` to a deployment dry run whose changed fields are already named by their stack
    file keys.
    """
    by_stack = {file.spec.name: file for file in files}
    services = tuple(
        located(service, by_stack[service.stack].loaded.sources) if service.stack in by_stack else service
        for service in plan.services
    )
    violations = tuple(_annotated_violation(one, by_stack.get(one.stack)) for one in plan.violations)
    return msgspec.structs.replace(plan, services=services, violations=violations)


def _annotated_violation(violation: ViolationView, file: StackFile | None) -> ViolationView:
    position = file.position(violation.key) if file else None
    if position is None:
        return violation
    return msgspec.structs.replace(violation, file=position.file, line=position.line, column=position.column)


def refusal_error(plan: PlanView, files: Iterable[StackFile], code: str) -> Refused | None:
    """Return the error to raise if the dry run `plan` shows that the cluster would reject the deployment, or None. Security
    policy violations keep their own error codes and get positions in `files`; any other rejection gets `code`.
    """
    by_stack = {file.spec.name: file for file in files}
    if plan.violations:
        positions = [
            by_stack[one.stack].position(one.key)
            if one.stack in by_stack
            else Position(one.file, one.line, one.column)
            if one.file
            else None
            for one in plan.violations
        ]
        found = zip(plan.violations, positions, strict=True)
        problems = (Problem(one.code, one.message, place, one.hint, choices=(one.hint,)) for one, place in found)
        return Forbidden(in_file_order(problems))
    return Refused(code, plan.refused, hint=plan.refused_hint or None) if plan.refused else None


def plan_text(plan: PlanView, *, every_step: bool = False) -> str:
    """Format the result of `stackd plan` as text. Unchanged services are only counted."""
    blocks = [_service_block(service, every_step) for service in listed_services(plan)]
    text = "\n".join(
        (
            *_commit_lines(plan),
            *entry_lines(plan.cluster),
            *object_lines(plan.objects),
            *blocks,
            *(f"upload: {escape_line(one)}" for one in plan.uploads),
            *warning_lines(plan.warnings),
            *describe_deferrals(plan.deferred),
            summary(plan),
        )
    )
    return wrap(text)


def _commit_lines(plan: PlanView) -> list[str]:
    """Format the first lines of a git source's deployment plan: the commit, and the stacks that it removes."""
    commit = plan.commit
    if commit is None:
        return []
    subject = f' "{escape_line(commit.subject)}"' if commit.subject else ""
    merge = f", merged into {commit.merged_into[:COMMIT_DIGITS]}" if commit.merged_into else ""
    return [
        f"Source {commit.source}: {commit.id[:COMMIT_DIGITS]}{subject}{merge}",
        *(f"- remove stack {name}" for name in plan.prune),
    ]


def plan_markdown(plan: PlanView, notes: Iterable[str] = ()) -> str:
    """Format the result of `stackd plan` as Markdown for a pull request: the summary, then one code block per service. Only
    numbers and the names of services are outside of code blocks.
    """
    refusal = [plan.refused] if plan.refused else []
    general = [
        *refusal,
        *entry_lines(plan.cluster),
        *object_lines(plan.objects),
        *warning_lines(plan.warnings),
        *_commit_lines(plan),
        *describe_deferrals(plan.deferred),
        *notes,
    ]
    parts = [f"**{'Refused:' if plan.refused else summary(plan)}**"]
    parts += [code_block("\n".join(general).split("\n"))] if general else []
    for service in listed_services(plan):
        parts += [f"#### {heading(service)}", code_block(_service_details(service, every_step=False).split("\n"))]
    return "\n\n".join(parts)


def summary(plan: PlanView) -> str:
    """Return the plan's summary line, with the number of services to create, update and remove."""
    if plan.refused:
        return f"Refused: {plan.refused}"
    counts = Counter("update" if service.action == "scale" else service.action for service in plan.services)
    counts.update(entry.action for entry in plan.cluster)
    counts.update(one.action for one in plan.objects)
    differing = sum(1 for service in plan.services if service.action == "unchanged" and service.differs)
    counts["unchanged"] -= differing
    parts = [f"{counts[action]} to {action}" for action in ("create", "update", "remove") if counts[action]]
    parts += [f"{differing} not as defined"] if differing else []
    parts += [f"{counts['unchanged']} unchanged"] if counts["unchanged"] else []
    blocked = sum(1 for service in plan.services if service.blocked and not service.is_reverted)
    reverted = sum(service.is_reverted for service in plan.services)
    tail = f" {count(blocked, 'service')} would not converge." if blocked else ""
    tail += f" {count(reverted, 'service')} would be reverted." if reverted else ""
    tail += f" {count(len(plan.held_prune), 'removal')} would wait for approval." if plan.held_prune else ""
    tail += f" {count(len(plan.skipped), 'stack')} with errors would be skipped." if plan.skipped else ""
    title = f"Plan {plan.digest}".rstrip() if plan.changes or plan.held_prune or plan.skipped else "No changes"
    return f"{title}: {', '.join(parts) or 'nothing to do'}.{tail}"


def _service_block(service: ServicePlanView, every_step: bool) -> str:
    details = _service_details(service, every_step)
    indented = "\n".join(f"    {line}" for line in details.splitlines())
    return f"{heading(service)}\n{indented}\n"


def _service_details(service: ServicePlanView, every_step: bool) -> str:
    lines = _change_lines(service.entries or service.changes, None if every_step else _VALUE_WIDTH)
    for file in service.files:
        lines += [f"{escape_line(file.path)}: {file.summary}", *(f"  {escape_line(line)}" for line in file.lines)]
    if service.placement:
        nodes = ", ".join(f"{node} {tasks}" for node, tasks in sorted(service.placement.items()))
        lines.append(f"placement  {nodes}")
    if service.next_runs:
        lines.append(f"next runs  {format_times(service.next_runs)}")
    lines += rollout_notes(service)
    if service.on_node_files:
        lines.append(
            f"files      runs directly on {' and '.join(service.on_node_files)} with the host's files, because the service "
            "isn't set to run from its image"
        )
    lines += _step_lines(service.steps, every_step)
    lines.append(_rollout_summary(service))
    if service.if_crashes:
        lines.append(f"if it crashes: {service.if_crashes}")
    if service.is_reverted:
        lines.append(f"result     {service.blocked}")
    elif service.blocked:
        lines.append(f"waiting    {service.blocked}")
    return "\n".join(lines)


def _change_lines(changes: tuple[ChangeView, ...], width: int | None) -> list[str]:
    """Format each changed entry of a service for `stackd plan`, as a line with aligned columns: stack file key, old and new
    value, and file position.
    """
    rows = [
        (
            escape_line(key_in_words(change.field)),
            format_values(change, width),
            escape_line(format_place(change)),
        )
        for change in changes
    ]
    keys = max((len(row[0]) for row in rows), default=0)
    values = max((len(row[1]) for row in rows), default=0)
    return [f"{key.ljust(keys)}  {value.ljust(values)}  {location}".rstrip() for key, value, location in rows]


def _step_lines(steps: tuple[PlanStepView, ...], every_step: bool) -> list[str]:
    shown = steps if every_step else steps[:STEPS_SHOWN]
    lines = [f"{format_short_duration(step.at_seconds).rjust(7)}  {_format_step(step)}" for step in shown]
    if len(steps) > len(shown):
        lines.append(f"         and {count(len(steps) - len(shown), 'more step')}")
    return lines


def _format_step(step: PlanStepView) -> str:
    location = f" on {step.node}" if step.node else ""
    reason = f" ({reason_in_words(step.reason)})" if step.reason else ""
    return f"{step.task} {step.action}{location}{reason}"


def _rollout_summary(service: ServicePlanView) -> str:
    """Summarize a service's rollout: the number of affected tasks, the minimum number running and the estimated duration."""
    tasks = task_effect(service)
    if not tasks:
        return "no tasks affected"
    left_out = "image pulls and slow stops" if service.stops else "image pulls"
    return f"{tasks}; about {format_short_duration(service.duration_seconds)} without {left_out}"
