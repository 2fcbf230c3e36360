"""Pure functions that format the deployment plan of a git commit for readers who don't have its stack files."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.api.views import PlanView, ServicePlanView, ViolationView
from stackd.base.control_characters import escape_line
from stackd.base.errors import Position
from stackd.base.waiting import describe_deferrals
from stackd.gitops.snapshot import SourceSnapshot
from stackd.redaction.plan_entries import as_written, format_place, format_values, located
from stackd.redaction.plan_facts import entry_lines, heading, listed_services, object_lines, rollout_notes, task_effect
from stackd.redaction.plan_words import key_in_words
from stackd.spec.diagnostics.source_map import SourceMap

MAX_VALUE_LENGTH = 120


def with_positions(plan: PlanView, snapshot: SourceSnapshot) -> PlanView:
    """Return `plan` with the keys, units and positions of the stack files in `snapshot`."""
    sources = {stack.spec.name: stack.sources for stack in snapshot.stacks}

    def position(stack: str, key: str) -> Position | None:
        return sources[stack].position(key) if stack in sources else None

    return replace(
        plan,
        services=tuple(located(as_written(service), sources.get(service.stack, SourceMap())) for service in plan.services),
        violations=tuple(_at(one, position(one.stack, one.key)) for one in plan.violations),
    )


def _at(item: ViolationView, position: Position | None) -> ViolationView:
    return item if position is None else replace(item, file=position.file, line=position.line, column=position.column)


def outline(plan: PlanView, stack: str = "") -> Iterator[str]:
    """Yield a short form of a plan, or of its part for one `stack`, line by line. Refusals and removals come first, so that
    they survive if the end is cut off.
    """
    lines = [f"refused: {plan.refused}"] if plan.refused else []
    lines += [f"  hint: {hint}" for hint in dict.fromkeys((plan.refused_hint, *(one.hint for one in plan.violations))) if hint]
    lines += entry_lines(plan.cluster)
    lines += [f"- remove stack {name}" for name in plan.prune if stack in ("", name)]
    services = [one for one in listed_services(plan) if stack in ("", one.stack)]
    for service in services:
        if service.action == "remove":
            lines.append(heading(service))
            lines += [f"    {service.blocked}"] if service.is_reverted else []
    lines += object_lines(one for one in plan.objects if stack in ("", one.stack))
    lines += [f"warning: {one.message}{f' ({one.hint})' if one.hint else ''}" for one in plan.warnings if not stack]
    lines += [line for one in services if one.action != "remove" for line in _service_lines(one)]
    if not stack:
        lines += describe_deferrals(plan.deferred)
    return map(escape_line, lines)


def _service_lines(service: ServicePlanView) -> Iterator[str]:
    yield heading(service)
    for entry in service.entries:
        place = f"  ({format_place(entry)})" if entry.file else ""
        yield f"    {key_in_words(entry.field)}: {format_values(entry, MAX_VALUE_LENGTH)}{place}"
    for file in service.files:
        yield f"    {file.path}: {file.summary}"
        yield from (f"      {line}" for line in file.lines)
    yield from (f"    {line}" for line in (*rollout_notes(service), task_effect(service)) if line)
    if service.next_runs:
        yield "    runs on a schedule"  # its next times would change the comment each time one passes
    if service.on_node_files:
        yield "    runs with the host's files, not from its image"
    if service.if_crashes:
        yield f"    if it crashes: {service.if_crashes}"
    if service.is_reverted:
        yield f"    {service.blocked}"
    elif service.blocked:
        yield f"    would not converge: {service.blocked}"
