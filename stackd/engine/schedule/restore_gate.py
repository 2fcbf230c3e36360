"""Holds back a placed task until its missing volumes are restored on its node (`when_missing: restore`)."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from stackd.base.ids import NodeId
from stackd.engine.schedule.fit import Demand, why_unfit, why_unmet
from stackd.engine.schedule.placement import PlacementFailure, Placements
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.services.task_waits import VOLUME_UNCHECKED, VOLUME_UNDECIDED
from stackd.engine.state.values.data_identity import AwaitedRestore
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.missing_volumes import awaited_restore, restoring_service
from stackd.engine.state.volumes.restore_history import data_history, update_data_history


def hold_for_restores(draft: Draft, missing: tuple[str, ...], placements: Placements) -> None:
    """Ask for the `missing` volumes on the node that a task would get, and take the placements back.

    A restore stays on its node while that is usable, so that a change of load doesn't start the download again.
    """
    if not (missing and placements.assigned):
        return
    known = {name: one for name in missing if (one := awaited_restore(draft, name)) is not None}
    nodes = chain((one.node_id for one in known.values()), placements.assigned.values(), _other_nodes(draft, placements))
    node_id = next((one for one in nodes if all(_suits(draft, name, one) for name in missing)), None)
    if node_id is None:
        why = f"volume {missing[0]} can't be restored: no node suits both this task and the service that backs it up"
        failure = PlacementFailure(VOLUME_UNDECIDED, why, lacks_room=False)
    else:
        group = tuple(sorted({*missing, *(name for one in known.values() for name in one.group)}))
        kept = {name: one for name, one in known.items() if one.node_id == node_id}
        wanted = {name: kept.get(name) or AwaitedRestore(volume=name, node_id=node_id, group=group) for name in missing}
        if wanted != known:
            others = {one.volume: one for one in data_history(draft).awaited_restores if restoring_service(draft, one.volume)}
            update_data_history(draft, awaited_restores=tuple((others | wanted).values()))
        failure = _describe(draft, max(wanted.values(), key=lambda one: one.error))
    placements.unplaced |= dict.fromkeys(placements.assigned, failure)
    placements.assigned.clear()


def _other_nodes(view: View, placements: Placements) -> Iterator[NodeId]:
    """Yield the nodes that a task could use too. A job that shares a database's volume may be placed before the database."""
    if (task := view.tasks.get(next(iter(placements.assigned)))) is not None:
        demand = Demand("the task", spec_of(view, task.spec), service=view.services.get(task.service_id))
        yield from sorted(node.id for node in view.nodes.values() if not why_unmet(view, [demand], node.id))


def _suits(view: View, volume: str, node_id: NodeId) -> bool:
    service = restoring_service(view, volume)
    return service is not None and not why_unfit(view, [service], node_id)


def _describe(view: View, restore: AwaitedRestore) -> PlacementFailure:
    name, node = restore.volume, node_argument(view, restore.node_id)
    if not restore.error:
        return PlacementFailure(VOLUME_UNCHECKED, f"restoring volume {name} on {node}, if it has a backup", lacks_room=False)
    choices = f"choose its data: `stackd volume restore {name} --to {node}`, or start empty: `stackd volume abandon {name}`"
    return PlacementFailure(VOLUME_UNDECIDED, f"cannot restore volume {name}: {restore.error}; {choices}", lacks_room=False)
