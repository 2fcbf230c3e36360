"""All that serves only the step from stackd 1.6 to 2.0: who may take it, and what it changes. The next release deletes this.

The cluster still runs 1.6 when it is asked, so only that release's methods and views can be used.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

import msgspec

from stackd.api.control.service import EVENTS, PLAN, STACKS, EventsRequest, PlanRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.api.views import EventView, NodeView, ServicePlanView, ServiceView, SourceView, StackView, WaitView
from stackd.base.errors import Refused
from stackd.base.time import MINUTE
from stackd.base.versions import is_supported
from stackd.cli.commands.cluster.node_upgrade.rules import version_order
from stackd.cli.core.invocation import Daemon
from stackd.engine.state.values import Role, WaitReason
from stackd.spec.stack import ContainerSpec, ServiceMode, ServiceSettings, ServiceSpec, StackSpec, TaskSpec, WhenLost
from stackd.util.timestamps import parse_timestamp

_PREVIOUS = (1, 6)

_FILLED_KEYS = {"on_failure", "executor"}
"""Two of the keys that `defaults: "1.3"` gives every service."""

_STACKS_PER_PLAN = 50
"""Keeps each dry run short, and its answer far below the size limit of a message."""

_AUDIT_EVENTS = 10_000
"""The newest entries of the audit log that are searched for approvals."""

_NEXT_POLL = 5 * MINUTE
"""An approval starts a poll, which may have to fetch before it moves the approved stacks to their next gate."""

_NAMES_SHOWN = 8
_SOURCES_SHOWN = 6


class ChangingStacks(msgspec.Struct, frozen=True, kw_only=True):
    """The stacks of one source that get the safe defaults. `source` is "" for those that were applied by hand."""

    source: str
    stacks: tuple[str, ...]


class VoidApproval(msgspec.Struct, frozen=True, kw_only=True):
    """A source's changes that are approved but not deployed. Without `stacks`, it is the whole commit."""

    source: str
    stacks: tuple[str, ...]
    command: str


class UpgradeEffects(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of the upgrade on the stacks. The cluster has refused to say how the `unchecked` ones were deployed."""

    changing: tuple[ChangingStacks, ...]
    unchecked: tuple[str, ...]
    approvals: tuple[VoidApproval, ...]


def check_no_release_is_skipped(upgraded: Sequence[NodeView], nodes: Sequence[NodeView], version: str) -> None:
    """Raise Refused if `version` would have to work with a node from before 1.6 while the `upgraded` nodes restart."""
    if _release(version) <= _PREVIOUS:
        return
    present = (node for node in nodes if node.state == "ready" or node in upgraded)
    behind = [node for node in present if not is_supported(node.version)]
    if not behind:
        return
    names = _listed([f"{node.hostname} ({node.version})" for node in behind])
    raise Refused(
        "node.upgrade.refused",
        f"cannot upgrade to stackd {version}: it works only with 1.6 and later, and these nodes are older: {names}",
        hint="first upgrade them to 1.6, with `stackd node upgrade USER@HOST... --package FILE` and the package of 1.6",
    )


def leaves_previous_release(upgraded: Sequence[NodeView], version: str) -> bool:
    """Return True if a manager goes from 1.6 to a later release. Workers don't read stack files."""
    managers = (node for node in upgraded if node.role == Role.MANAGER)
    return _release(version) > _PREVIOUS and any(_release(node.version) == _PREVIOUS for node in managers)


def _release(version: str) -> tuple[int, ...]:
    return version_order(version)[:2]


def find_effects(daemon: Daemon, services: Sequence[ServiceView]) -> UpgradeEffects:
    """Ask the cluster which stacks and approvals the upgrade affects. It changes nothing."""
    stacks = {stack.name: stack for stack in daemon.call(STACKS, Empty()).items}
    probes = _probes(stacks, services)
    has_defaults: dict[str, bool] = {}
    for first in range(0, len(probes), _STACKS_PER_PLAN):
        has_defaults |= _probe_defaults(daemon, probes[first : first + _STACKS_PER_PLAN])
    by_source = defaultdict(list)
    for name in sorted(has_defaults):
        if not has_defaults[name]:
            by_source[stacks[name].source].append(name)
    return UpgradeEffects(
        changing=tuple(ChangingStacks(source=source, stacks=tuple(names)) for source, names in sorted(by_source.items())),
        unchecked=tuple(probe.name for probe in probes if probe.name not in has_defaults),
        approvals=tuple(_void_approvals(daemon, stacks)),
    )


def _probes(stacks: Mapping[str, StackView], services: Sequence[ServiceView]) -> list[StackSpec]:
    """Return a version of each stack from a stack file in which the services have no settings and no replicas."""
    by_stack = defaultdict(list)
    for service in services:
        stack = stacks.get(service.stack)
        is_one_off = service.runs is not None and bool(service.runs.one_off_of)
        if stack is None or not (stack.source or stack.file) or service.removing or is_one_off:
            continue
        task = TaskSpec(container=ContainerSpec(image="scratch"))
        # With `when_lost: empty`, the plan doesn't ask the nodes for data that the change would hide.
        settings = ServiceSettings(mode=ServiceMode(service.mode), replicas=0, when_lost=WhenLost.EMPTY)
        by_stack[stack.name].append(ServiceSpec(name=service.name.removeprefix(f"{stack.name}_"), task=task, settings=settings))
    return [StackSpec(name=name, services=tuple(own)) for name, own in sorted(by_stack.items())]


def _probe_defaults(daemon: Daemon, probes: Sequence[StackSpec]) -> dict[str, bool]:
    """Return, by stack, whether all its services have the filled keys. Stacks whose dry run is refused are left out.

    No view of 1.6 has a service's settings, but a dry run that takes them away lists each one as a change.
    """
    request = PlanRequest(stacks=tuple(probes), files=("",) * len(probes), override=True, brief=True, as_written=True)
    with suppress(Refused):
        plan = daemon.call(PLAN, request)
        if not plan.refused:
            lacking = {service.stack for service in plan.services if _lacks_defaults(service)}
            return {probe.name: probe.name not in lacking for probe in probes}
    if len(probes) == 1:
        return {}
    middle = len(probes) // 2
    return _probe_defaults(daemon, probes[:middle]) | _probe_defaults(daemon, probes[middle:])


def _lacks_defaults(service: ServicePlanView) -> bool:
    return service.action == "update" and not {change.field for change in service.changes} >= _FILLED_KEYS


def _void_approvals(daemon: Daemon, stacks: Mapping[str, StackView]) -> Iterator[VoidApproval]:
    """Yield what is approved and still waits. No view of 1.6 says so, and the audit log has to fill the gap."""
    sources = [source for source in daemon.call(SOURCES, Empty()).items if source.waits or source.suspended]
    if not sources:
        return
    approvals = defaultdict(list)
    for event in daemon.stream(EVENTS, EventsRequest(audit=True, limit=_AUDIT_EVENTS)):
        if event.kind == "source.approved":
            approvals[event.subject].append(event)
    for source in sources:
        events = approvals[source.name]
        approved = {wait.stack for wait in source.waits if _is_approved(source, wait, stacks.get(wait.stack), events)}
        if source.suspended and source.seen != source.label and any(_is_for_newest(source, event) for event in events):
            approved.add("")  # a suspended source shows no waits
        if approved:
            names = tuple(sorted(approved - {""}))
            yield VoidApproval(source=source.name, stacks=names, command=_approve_command(source, names))


def _is_approved(source: SourceView, wait: WaitView, stack: StackView | None, approvals: Sequence[EventView]) -> bool:
    if wait.reason == WaitReason.APPROVAL:
        return not source.awaits  # the next poll has yet to notice the approval
    if source.needs_approval and not source.promotes_stacks:
        return not source.awaits
    deployed_at = _time(stack.updated_at) if stack is not None else 0
    later = [event for event in approvals if _time(event.at) > deployed_at]
    if source.promotes_stacks:
        return any(event.stack == wait.stack for event in later)
    # A stack that needed the approval came to this gate because of it. One that needed none was here before.
    since = _time(wait.since)
    earlier = (event for event in later if _time(event.at) <= since)
    return any(_is_for_newest(source, event) or since - _time(event.at) < _NEXT_POLL for event in earlier)


def _is_for_newest(source: SourceView, approval: EventView) -> bool:
    return f"commit {source.seen} " in approval.message


def _time(text: str | None) -> int:
    return parse_timestamp(text) if text else 0


def _approve_command(source: SourceView, stacks: Sequence[str]) -> str:
    options = [f"--stack {stack}" for stack in stacks if source.promotes_stacks]
    return " ".join(("stackd approve", source.name, *options))


def describe_effects(effects: UpgradeEffects) -> str:
    """Format the effects for a person, in at most one screen."""
    lines = [
        "stackd 2.0 behaves differently from 1.6:",
        "  - A failed stack is reverted alone, unless `revert_group` is written in .stackd.yaml.",
        "  - A service without data follows its image tag when it is applied or changed, unless it has `pin_image`.",
        *_describe_changing(effects),
        *_describe_approvals(effects.approvals),
    ]
    groups = [effects.unchecked]
    groups += [group.stacks for group in effects.changing]
    groups += [approval.stacks for approval in effects.approvals]
    if max(map(len, groups)) > _NAMES_SHOWN or max(len(effects.changing), len(effects.approvals)) > _SOURCES_SHOWN:
        lines.append("To list them all, add `--dry-run -o json`.")
    return "\n".join(lines)


def _describe_changing(effects: UpgradeEffects) -> Iterator[str]:
    if not effects.changing and not effects.unchecked:
        return
    yield 'These stacks were deployed without `defaults: "1.3"`, and get its behaviour, such as the revert of a failed release:'
    for group in effects.changing[:_SOURCES_SHOWN]:
        owner = f"source {group.source}" if group.source else "applied by hand"
        yield f"  - {owner}: {_listed(group.stacks)}"
    if others := effects.changing[_SOURCES_SHOWN:]:
        yield f"  - other sources: {_listed([group.source for group in others])}"
    if effects.unchecked:
        yield f"  - perhaps these, which could not be checked: {_listed(effects.unchecked)}"
    yield "Nothing changes until a stack's next change."
    sources = [group.source for group in effects.changing if group.source]
    if sources or effects.unchecked:
        name = sources[0] if len(sources) == 1 else "NAME"
        yield "Commits to these stacks wait until the last manager is upgraded."
        yield f"Then `stackd plan --source {name} --reread` shows the gains, and `stackd sync {name} --reread` takes them."
    if any(not group.source for group in effects.changing):
        yield "For stacks applied by hand, `stackd plan -f FILE` shows the gains, and `stackd apply -f FILE` takes them."


def _describe_approvals(approvals: Sequence[VoidApproval]) -> Iterator[str]:
    if not approvals:
        return
    yield "These changes are approved but not deployed yet. Let them deploy first, or approve them again after the upgrade:"
    for approval in approvals[:_SOURCES_SHOWN]:
        command = approval.command if len(approval.stacks) <= _NAMES_SHOWN else f"stackd approve {approval.source}"
        yield f"  - source {approval.source}: {_listed(approval.stacks) or 'its newest commit'} (`{command}`)"
    if others := approvals[_SOURCES_SHOWN:]:
        yield f"  - other sources: {_listed([approval.source for approval in others])}"


def _listed(names: Sequence[str]) -> str:
    shown = ", ".join(names[:_NAMES_SHOWN])
    if len(names) <= _NAMES_SHOWN:
        return shown
    return f"{shown} and {len(names) - _NAMES_SHOWN} more"
