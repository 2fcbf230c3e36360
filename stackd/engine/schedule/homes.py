"""Sends tasks to the node where their data is, and says why one isn't there yet and what people can do."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.engine.schedule.placement import Verdict
from stackd.engine.slots.slots import is_down, is_live, spec_of
from stackd.engine.slots.volumes import Home, give_up_lost, home_of, kept_volumes, why_away
from stackd.engine.state.dirty import EVERYWHERE, key_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import WhenLost

ELSEWHERE = "schedule.volume_elsewhere"

NOWHERE = Verdict(ELSEWHERE, "", lacks_room=False)
"""Of a task that can be on no node; the words follow."""

IN_USE = Verdict(ELSEWHERE, "the task before it is still stopping there", lacks_room=False)


def let_go_of_lost(draft: Draft, service_id: ServiceId, digest: SpecDigest, tasks: list[Task]) -> None:
    """Give up the data of the tasks that is lost, where the service asks for that. This comes before anything is placed: what
    one service lets go of may have held others."""
    service = draft.services.get(service_id)
    if service is None or service.settings.when_lost is not WhenLost.EMPTY or service.settings.mode in EVERYWHERE:
        return
    if volumes := kept_volumes(spec_of(draft, digest)):
        for task in tasks:
            give_up_lost(draft, service, task, volumes)


def homes_of(view: View, service: Service, tasks: list[Task], volumes: tuple[str, ...]) -> dict[TaskId, Home]:
    """Where the tasks have to go because their data is there; those of global services are where they have to be."""
    if not volumes or service.settings.mode in EVERYWHERE:
        return {}
    return {task.id: home for task in tasks if (home := home_of(view, service, task, volumes)) is not None}


def kept_out_of(view: View, tasks: list[Task], homes: dict[TaskId, Home]) -> dict[TaskId, Verdict]:
    """The tasks that can't go where their data is, whatever room there is. One that may start at once, because the node of the
    one before it was given up, has to wait if that one is still there after all."""
    kept_out = {}
    for task in tasks:
        home = homes.get(task.id)
        if home is not None and home.other is not None:
            kept_out[task.id] = NOWHERE
        elif home is not None and task.desired > TaskState.READY and _is_in_use(view, task, home.copy.node_id):
            kept_out[task.id] = IN_USE
    return kept_out


def _is_in_use(view: View, task: Task, node_id: NodeId) -> bool:
    """Whether an earlier task of the slot has yet to stop on the node."""
    others = view.tasks_in_slots(task.service_id, {key_of(task)})
    return any(not is_live(other) and other.node_id == node_id and not is_down(view, other) for other in others)


def sent_home(task: Task, home: Home | None) -> Task:
    return task if home is None else msgspec.structs.replace(task, node_id=home.copy.node_id)


def verdict_on(draft: Draft, home: Home | None, verdict: Verdict) -> Verdict:
    """Why the task is not where its data is, and the ways out."""
    if home is None:
        return verdict
    name, where = home.copy.name, home.copy.hostname or home.copy.node_id
    if home.other is not None:
        other = home.other.hostname or home.other.node_id
        why = f"its volumes are on two nodes, {name} on {where} and {home.other.name} on {other}"
        return Verdict(ELSEWHERE, f"{why}: `stackd volume release` lets go of one", lacks_room=False)
    if away := why_away(draft, home):
        ways = f"bring {where} back,{_way_with_data(draft, home)} or start without the data: `stackd volume release {name}`"
        return Verdict(ELSEWHERE, f"its volume {name} is on {where}, which {away}; {ways}", lacks_room=False)
    return replace(verdict, sentence=f"its volume {name} is on {where}: {verdict.sentence}")


def _way_with_data(view: View, home: Home) -> str:
    """A node that answers can hand over all of it; else there may be a backup."""
    copy, status = home.copy, view.node_statuses.get(home.copy.node_id)
    if status is not None and status.state is NodeState.READY:
        return f" move the data: `stackd volume move {copy.name} --to NODE`,"
    has_backup = copy.backup is not None and copy.backup.at
    return f" restore its backup: `stackd volume restore {copy.name} --to NODE`," if has_backup else ""
