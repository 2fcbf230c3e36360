"""The problems and warnings about the members of replicated systems (design/volumes). Read-only."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from stackd.api.views import KNOW, ProblemView, WarningView, rfc3339
from stackd.base.ids import NodeId
from stackd.engine.orchestrate.member_waits import members_holding_eviction, members_on
from stackd.engine.slots.ordering.members import Members, describe_override, describe_wait, members_of, names_of, read_members
from stackd.engine.slots.ordering.update_order import has_ordered_updates
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.services.member_groups import MEMBERS_HINT, is_exempt, is_guarded, peers_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.persistent_volumes import writable_mounts
from stackd.engine.update.rule import awaited_members, spare_members
from stackd.spec.stack import ServiceMode

_NUMBER = re.compile(r"[-_.]?\d+")


def member_problems(view: View) -> Iterator[ProblemView]:
    """Yield the updates and drains that wait for a missing member."""
    for rollout in view.rollouts.values():
        if rollout.awaited and (service := view.services.get(rollout.service_id)) and active_rollout(view, service):
            yield ProblemView(
                level=KNOW,
                kind="members",
                subject=service.name,
                stack=service.stack,
                since=rfc3339(rollout.progress_at),
                what=f"the update of {service.name} is {describe_wait(rollout.awaited)}",
                next=f"bring the missing member back; {describe_override(view, service, len(rollout.awaited))}",
            )
    for node_id in sorted({task.node_id for task in view.tasks_with_held_eviction()}):
        if awaited := awaited_by_drain(view, node_id):
            name = node_argument(view, node_id)
            command = f"stackd node update --availability drain --force {name}"
            yield ProblemView(
                level=KNOW,
                kind="members",
                subject=name,
                what=f"tasks that must leave {name} are {describe_wait(awaited)}",
                next=f"bring the missing member back; to risk the quorum instead, run `{command}`; {MEMBERS_HINT}",
            )


def awaited_by_drain(view: View, node_id: NodeId) -> tuple[str, ...]:
    """Return the names of the missing members for which tasks stay on a drained node."""
    tasks = ((view.services.get(task.service_id), task) for task in view.tasks_with_held_eviction() if task.node_id == node_id)
    return tuple(sorted({name for row, task in tasks if row for name in names_of(members_holding_eviction(view, row, task))}))


def drain_warnings(view: View, node_id: NodeId) -> Iterator[str]:
    """Describe for whom the drain of a node would wait, and which quorums it would risk because nothing guards them."""
    tasks = list(filter(is_live, view.tasks_of_node(node_id)))
    for members in members_on(view, node_id):
        if awaited := awaited_members(members, tasks):
            yield f"without --force, the drain will be {describe_wait(names_of(awaited))}"
    for service in filter(None, map(view.services.get, sorted({task.service_id for task in tasks}))):
        if awaited := awaited_members(_unguarded_members(view, service), tasks):
            yield f"{_describe_risk(service, 'drain', names_of(awaited))}; {_guard_hint(service)}"


def member_warnings(before: View, after: View, changed: Sequence[str]) -> Iterator[WarningView]:
    """Yield the ways in which a deployment, which changes the named services, endangers a quorum."""
    services = [row for row in map(after.service_named, changed) if row is not None and not row.iteration]
    replaced = []
    for service in services:
        old = before.services.get(service.id)
        if is_exempt(after, service):
            continue
        if old is None or old.spec != service.submitted.spec:
            replaced.append(service)
            members = _unguarded_members(before, old) if old and not is_guarded(after, service) else Members()
            if spare_members(members) <= 0 and any(one.serving for one in members.all):
                yield WarningView(
                    message=_describe_risk(service, "update", names_of(members.missing)), hint=_guard_hint(service)
                )
    yield from _numbered_services(after, replaced)
    yield from dict.fromkeys(one for service in services for one in _crowded_nodes(after, members_of(after, service)))


def _unguarded_members(view: View, service: Service) -> Members:
    """Return the replicas with separate data of a service whose file doesn't ask for the rules of members."""
    is_replicated = service.settings.mode is ServiceMode.REPLICATED and service.settings.replicas > 1
    if not is_replicated or is_guarded(view, service) or not writable_mounts(spec_of(view, service.spec)):
        return Members()
    if is_exempt(view, service):
        return Members()
    members = read_members(view, service)
    return members if sum(bool(one.copies) for one in members.all) > 1 else Members()


def _describe_risk(service: Service, operation: str, missing: Sequence[str]) -> str:
    return f"{service.name} may lose its quorum: the {operation} stops another member without {describe_wait(missing)}"


def _guard_hint(service: Service) -> str:
    group = service.name.removeprefix(f"{service.stack}_")
    return f"to make stackd wait, set `x-stackd: {{update: {{group: {group}}}}}` on the service"


def _numbered_services(view: View, replaced: Sequence[Service]) -> Iterator[WarningView]:
    """Suggest a group for services that differ only by a number, have the same image, and would be updated at once."""
    alike: defaultdict[tuple[str, str, str], list[Service]] = defaultdict(list)
    for service in replaced:
        key, spec = service.name.removeprefix(f"{service.stack}_"), spec_of(view, service.submitted.spec)
        if _NUMBER.search(key) and writable_mounts(spec) and not peers_of(view, service):
            alike[service.stack, _NUMBER.sub("", key), spec.container.image].append(service)
    for (stack, stem, _), services in alike.items():
        keys = {one.name.removeprefix(f"{stack}_") for one in services}
        after = [one.submitted.settings for one in services]
        steps = {frozenset(keys & {one.service for one in own.depends_on if has_ordered_updates(own)}) for own in after}
        if len(steps) < len(services):
            yield WarningView(
                message=f"a release stops {', '.join(one.name for one in services)} at the same time",
                hint=f"if they replicate each other, set `x-stackd: {{update: {{group: {stem or stack}}}}}` on each",
            )


def _crowded_nodes(view: View, members: Members) -> Iterator[WarningView]:
    homes = Counter(node for one in members.all for node in {copy.node_id for copy in one.copies})
    for node_id, number in sorted(homes.items()) if len(view.nodes) > 1 else ():
        if number > members.parallelism:
            names = ", ".join(one.name for one in members.all if any(copy.node_id == node_id for copy in one.copies))
            yield WarningView(
                message=f"the members {names} all have their data on {node_argument(view, node_id)}",
                hint=f"give each member a node of its own; `stackd volume move` moves existing data; {MEMBERS_HINT}",
            )
