"""Volume affinity: schedules tasks on the node that has their volumes, and explains the options if that is not possible."""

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
"""Result for a task whose volumes are on different nodes. `explain_affinity` adds the message."""

IN_USE = Verdict(ELSEWHERE, "the previous task is still stopping on that node", lacks_room=False)


def let_go_of_lost(draft: Draft, service_id: ServiceId, digest: SpecDigest, tasks: list[Task]) -> None:
    """Release the tasks' volumes on lost nodes, if the service is configured to start without its data.

    This runs before any placement, because a released volume may also have pinned other services.
    """
    service = draft.services.get(service_id)
    if service is None or service.settings.when_lost is not WhenLost.EMPTY or service.settings.mode in EVERYWHERE:
        return
    if volumes := kept_volumes(spec_of(draft, digest)):
        for task in tasks:
            give_up_lost(draft, service, task, volumes)


def homes_of(view: View, service: Service, tasks: list[Task], volumes: tuple[str, ...]) -> dict[TaskId, Home]:
    """Return the volume affinity of each task that has one. Tasks of global services are already bound to a node."""
    if not volumes or service.settings.mode in EVERYWHERE:
        return {}
    return {task.id: home for task in tasks if (home := home_of(view, service, task, volumes)) is not None}


def kept_out_of(view: View, tasks: list[Task], homes: dict[TaskId, Home]) -> dict[TaskId, Verdict]:
    """Return the tasks that cannot be placed on their volumes' node, regardless of capacity.

    This includes a task that was allowed to start because its predecessor's node was lost, if the predecessor turns out to be
    running.
    """
    kept_out = {}
    for task in tasks:
        home = homes.get(task.id)
        if home is not None and home.other is not None:
            kept_out[task.id] = NOWHERE
        elif home is not None and task.desired > TaskState.READY and _is_in_use(view, task, home.copy.node_id):
            kept_out[task.id] = IN_USE
    return kept_out


def _is_in_use(view: View, task: Task, node_id: NodeId) -> bool:
    """Return True if an earlier task of the same slot is still stopping on the node."""
    others = view.tasks_in_slots(task.service_id, {key_of(task)})
    return any(not is_live(other) and other.node_id == node_id and not is_down(view, other) for other in others)


def sent_home(task: Task, home: Home | None) -> Task:
    return task if home is None else msgspec.structs.replace(task, node_id=home.copy.node_id)


def verdict_on(draft: Draft, home: Home | None, verdict: Verdict) -> Verdict:
    """Extend a placement failure with the location of the task's volumes and the commands that resolve it."""
    if home is None:
        return verdict
    name, where = home.copy.name, home.copy.hostname or home.copy.node_id
    if home.other is not None:
        other = home.other.hostname or home.other.node_id
        why = f"the task's volumes are on two nodes, {name} on {where} and {home.other.name} on {other}"
        return Verdict(ELSEWHERE, f"{why}; release one with `stackd volume release`", lacks_room=False)
    if away := why_away(draft, home):
        ways = f"bring {where} back,{_way_with_data(draft, home)} or start without the data: `stackd volume release {name}`"
        return Verdict(ELSEWHERE, f"volume {name} is on {where}, which {away}; {ways}", lacks_room=False)
    return replace(verdict, sentence=f"volume {name} is on {where}: {verdict.sentence}")


def _way_with_data(view: View, home: Home) -> str:
    """Return a hint for keeping the data: move the volume if its node is reachable, otherwise restore a backup if there is
    one.
    """
    copy, status = home.copy, view.node_statuses.get(home.copy.node_id)
    if status is not None and status.state is NodeState.READY:
        return f" move the data: `stackd volume move {copy.name} --to NODE`,"
    has_backup = copy.backup is not None and copy.backup.at
    return f" restore its backup: `stackd volume restore {copy.name} --to NODE`," if has_backup else ""
