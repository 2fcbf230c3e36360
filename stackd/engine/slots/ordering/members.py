"""Finds the members of a replicated system, and those that are missing (design/volumes). `update.rule` says who may stop.

A member is a replica with its own copy of the data. Replicas of a service that share all their copies are one member.

Groups of services aren't guessed from their names, because some numbered services must restart together.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, count, islice
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.slots.readiness import is_running_and_healthy, takes_over_at
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import Slot, is_finished, is_lost, node_matches, slots_of, spec_of
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import MEMBERS_HINT, has_members, peers_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.task_data import data_of_slot
from stackd.spec.stack import REPLICAS_MAX, ServiceMode

NAMES_SHOWN = 5


class Member(NamedTuple):
    """One member with its live tasks. It can both serve and be missing: just after its start, or during its backup."""

    name: str
    service: Service
    tasks: tuple[Task, ...]
    serving: tuple[Task, ...]
    copies: tuple[Volume, ...]
    is_missing: bool


class Members(NamedTuple):
    """All members of one system, and how many of them may be missing."""

    all: Sequence[Member] = ()
    parallelism: int = REPLICAS_MAX

    @property
    def missing(self) -> list[Member]:
        return [one for one in self.all if one.is_missing]


def members_of(view: View, service: Service) -> Members:
    """Return the members that a service's stops must consider. There are none unless its file asks for that."""
    return read_members(view, service) if has_members(view, service) else Members()


def read_members(view: View, service: Service) -> Members:
    """Return the members of a service and of the rest of its group. On a draft, set a timer for each that is about to count."""
    services = sorted((service, *peers_of(view, service)), key=lambda one: one.name)
    found = [member for one in services for member in _own_members(view, one)]
    limits = (update_config_of(one.submitted, view.rollouts.get(one.id)).parallelism or REPLICAS_MAX for one in services)
    return Members(found, min(limits)) if len(found) > 1 else Members()


def _own_members(view: View, service: Service) -> Iterator[Member]:
    spec = spec_of(view, service.spec)
    by_data: dict[object, tuple[tuple[Volume, ...], list[Slot]]] = {}
    for slot in _wanted_slots(view, service):
        number, node_id = slot.key
        holder = Holder(service=service.name, slot=number)
        named = (copy for name in data_of_slot(view, service, spec, number) for copy in view.copies_of(name))
        copies = tuple(copy for copy in named if holder in copy.holders and node_id in ("", copy.node_id))
        is_separate = not copies or any(".Task.Slot" in mount.source for mount in spec.container.mounts)
        by_data.setdefault(slot.key if is_separate else frozenset(one.key for one in copies), (copies, []))[1].append(slot)
    for copies, slots in by_data.values():
        tasks = [(slot, task) for slot in slots for task in slot.live if not task.is_canary]
        serving = [(slot, task) for slot, task in tasks if is_running_and_healthy(view, task) and not is_lost(view, task)]
        is_present = any(_can_be_relied_on(view, service, slot, task) for slot, task in serving)
        number, node_id = slots[0].key
        yield Member(
            name=f"{service.name}.{number or node_argument(view, node_id)}",
            service=service,
            tasks=tuple(task for _, task in tasks),
            serving=tuple(task for _, task in serving),
            copies=copies,
            is_missing=not is_present or any(copy.holds for copy in copies),
        )


def _wanted_slots(view: View, service: Service) -> list[Slot]:
    """Return a slot for each replica that the service should have, including those without a task."""
    slots, spec = slots_of(view, service), spec_of(view, service.spec)
    keys: list[SlotKey]
    if service.settings.mode is ServiceMode.GLOBAL:
        keys = sorted((0, node.id) for node in view.nodes.values() if node_matches(view, spec, node.id))
    else:
        filled = {key: None for key, slot in slots.items() if slot.live or is_finished(view, slot)}
        free = (key for number in count(1) if (key := (number, NodeId(""))) not in filled)
        keys = list(islice(chain(filled, free), service.settings.replicas))
    return [slots.get(key) or Slot(key) for key in keys]


def _can_be_relied_on(view: View, service: Service, slot: Slot, task: Task) -> bool:
    """Return False for a ready task that may be between two crashes, or whose node may just have died."""
    node, due = view.node_statuses.get(task.node_id), takes_over_at(view, service, slot, task)
    if isinstance(view, Draft):
        view.wake(due, service.id)
    return node is not None and node.state is NodeState.READY and view.has_passed(due)


def names_of(members: Sequence[Member]) -> tuple[str, ...]:
    """Return the names of members for a message, each with a note if only work on its data keeps it away."""
    return tuple(one.name + " (being backed up or moved)" * any(copy.holds for copy in one.copies) for one in members)


def describe_wait(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return f"waiting until {', '.join(names[:NAMES_SHOWN])}{more} {'is' if len(names) == 1 else 'are'} back"


def describe_override(view: View, service: Service, missing: int) -> str:
    """Say how to let a member of a service stop although `missing` others are away."""
    if peers_of(view, service):
        return f"to risk the quorum instead, deploy `update_config.parallelism: {missing + 1}` for the whole group"
    command = f"stackd service update --update-parallelism {missing + 1} {service.name}"
    if source_of(view, service.stack):
        command += " --override"
    return f"to risk the quorum instead, run `{command}`; {MEMBERS_HINT}"
