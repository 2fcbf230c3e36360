"""Admission of the volume commands for a volume in a mirror (design/mirrors). None replaces a copy that may be serving."""

from __future__ import annotations

import shlex

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import MoveVolumes, RecordRestore, ReleaseVolume, RemoveVolume
from stackd.engine.admit.refusal import Refusal
from stackd.engine.mirrors.disputes import end_dispute
from stackd.engine.mirrors.orders import give_order, retire
from stackd.engine.mirrors.rules import forced_order
from stackd.engine.schedule.mirror_nodes import nodes_with_other_data, why_no_copy
from stackd.engine.slots.slots import is_only_silent
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.members import describe_mirror, members_of, services_mounting, unused_copies
from stackd.engine.state.mirrors.tasks import mirror_holding
from stackd.engine.state.mirrors.waits import describe_wait, is_connected, latest_order, usable_copies
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_pauses import pause_after_release
from stackd.engine.state.volumes.copies import as_next_generation, copy_on, identity_of, is_gone, node_argument
from stackd.engine.state.volumes.stack_data import active_rollback

STATE = "volume.mirror.state"


def release_mirror(draft: Draft, given: ReleaseVolume) -> bool:
    """Make a user's choice of data for a mirror that can't serve. Return True if that was one of its copies.

    Otherwise the volume is left to the rules for plain ones, and a mirror that can't serve is given up.
    """
    mirror = mirror_holding(draft, given.name)
    if mirror is None or (given.to in ("", mirror.order.primary) and describe_wait(draft, mirror) is None):
        return False
    if not given.to and given.node not in ("", mirror.order.primary):
        return False  # it concerns another copy
    _check_stuck(draft, mirror, f"choose other data for {given.name}", given.to)
    if given.to and mirror.report_of(given.to) is not None:
        _force_copy(draft, mirror, given)
        return True
    subject = describe_mirror(mirror)
    if not given.to and (usable := usable_copies(draft, mirror)):
        node = node_argument(draft, usable[0])
        hint = f"use it: `stackd volume abandon {shlex.quote(given.name)} --to {node}`"
        raise Refusal(STATE, f"cannot start {given.name} empty: {node} has a copy of {subject}", hint)
    if given.to and (not (plain := copy_on(draft, given.name, given.to)).since or is_gone(plain)):
        message = f"{node_argument(draft, given.to)} has neither a copy of {subject} nor the volume {given.name}"
        raise Refusal("volume.elsewhere", message, "run `stackd status`, which lists the choices")
    retire(draft, mirror, "a user has chosen other data", deletes_copies=False)
    return False


def _check_stuck(view: View, mirror: Mirror, action: str, chosen: NodeId) -> None:
    """Raise Refusal unless a mirror waits for a user, and no node but `chosen` may be confirming writes."""
    subject = describe_mirror(mirror)
    wait = describe_wait(view, mirror)
    if wait is not None and not wait.is_stuck:
        raise Refusal(STATE, f"cannot {action}: {wait.message}", "wait, and run `stackd status`")
    order = latest_order(mirror)
    for node_id in sorted({order.primary, *(report.node_id for report in mirror.reports if report.copy.is_serving)} - {chosen}):
        node = node_argument(view, node_id)
        report = mirror.report_of(node_id)
        if is_only_silent(view, node_id):
            message = f"cannot {action}: the daemon on {node} is silent but its host is up, and may be serving {subject}"
            hint = f"start that daemon, or switch the host off and run `stackd node update --availability drain {node}`"
            raise Refusal(STATE, message, hint)
        if wait is None or (is_connected(view, node_id) and report is not None and report.copy.is_serving):
            hint = f"to change the node, run `stackd volume move {shlex.quote(min(mirror.names))} --to NODE`"
            raise Refusal(STATE, f"cannot {action}: {node} is serving {subject}", hint)


def _force_copy(draft: Draft, mirror: Mirror, given: ReleaseVolume) -> None:
    node = node_argument(draft, given.to)
    if given.to not in usable_copies(draft, mirror):
        why = "its copy is incomplete or damaged" if is_connected(draft, given.to) else "it isn't connected"
        message = f"{node} cannot serve {describe_mirror(mirror)}: {why}"
        raise Refusal(STATE, message, "run `stackd status`, which lists the choices")
    order = forced_order(latest_order(mirror), given.to)
    mirror = replace(mirror, is_switching=False, is_planned=False)
    mirror = end_dispute(draft, mirror, order) if mirror.is_disputed else give_order(draft, mirror, order)
    for name in mirror.volumes:
        if (copy := copy_on(draft, name, given.to)).since:
            pause_after_release(draft, copy)  # the last snapshots may have writes that this copy lacks
            draft.put(as_next_generation(draft, copy, identity_of(copy).lineage))


def prepare_restore(draft: Draft, given: RecordRestore) -> None:
    """Raise Refusal unless a restore may begin. It goes into the mirror if that serves, and otherwise takes its place."""
    mirror = mirror_holding(draft, given.name)
    if mirror is None:
        return
    wait = describe_wait(draft, mirror)
    if wait is None and given.node == mirror.order.primary:
        return
    if wait is None:
        primary = node_argument(draft, mirror.order.primary)
        message = f"cannot restore {given.name} on {node_argument(draft, given.node)}: {primary} serves its mirror"
        raise Refusal(STATE, message, f"restore it with --to {primary}; both copies then get the data")
    if given.principal == SYSTEM or active_rollback(draft) is not None:
        raise Refusal(STATE, f"cannot restore {given.name}: {wait.message}", wait.hint)
    _check_stuck(draft, mirror, f"restore {given.name}", NodeId(""))
    # On any other node, the mirror ends only once the restore has succeeded. These keep the volume's name for it.
    if given.node in mirror.nodes or mirror.report_of(given.node) is not None:
        retire(draft, mirror, "a backup takes its place", deletes_copies=False)


def move_mirror(draft: Draft, mirror: Mirror, given: MoveVolumes) -> None:
    """Make a node the primary of a mirror, as soon as it has a current copy. The present primary calls a move off."""
    subject = describe_mirror(mirror)
    node = node_argument(draft, given.to)
    if given.to == mirror.order.primary and not mirror.moves_to:
        raise Refusal("volume.there", f"{node} already serves {subject}")
    if given.to != mirror.order.primary:
        _check_movable(draft, mirror, given.to)
    draft.put(replace(mirror, moves_to=given.to))
    draft.event("mirror.moving", given.names[0], f"{node} is to serve {subject}", principal=given.principal)


def _check_movable(view: View, mirror: Mirror, to: NodeId) -> None:
    refused = f"cannot move {describe_mirror(mirror)} to {node_argument(view, to)}"
    members = members_of(view, mirror)
    if (wait := describe_wait(view, mirror)) is not None:
        raise Refusal(STATE, f"{refused}: {wait.message}", wait.hint or "try again in a moment")
    if mirror.outgoing or any(volume.source in ("", mirror.order.primary) for volume in mirror.incoming):
        raise Refusal(
            STATE, f"{refused}: volumes are moving into or out of it", "try again when `stackd status` shows it whole"
        )
    if (obstacle := why_no_copy(view, to, mirror.size_bytes, members, mirror)) is not None:
        raise Refusal("volume.unsuitable", f"{refused}: {obstacle.message}", obstacle.hint or "choose another node")
    if others := sorted(nodes_with_other_data(view, members) - {to}):
        message = f"{refused}: its services also have data outside it, on {node_argument(view, others[0])}"
        raise Refusal("volume.unsuitable", message, "give that data a named volume, or declare it disposable")


def remove_from_mirror(draft: Draft, given: RemoveVolume) -> bool:
    """Delete a node's data of a volume that has no record there. Return False if no mirror has any.

    That is a copy which a mirror no longer uses, or a volume of a mirror that no task has ever mounted.
    """
    node = node_argument(draft, given.node)
    unused = [mirror for mirror, node_id in unused_copies(draft, given.name) if node_id == given.node]
    for mirror in unused:
        draft.put(replace(mirror, discarded=tuple(sorted({*mirror.discarded, given.node}))))
        message = f"the unused copy of {describe_mirror(mirror)} deleted on {node}"
        draft.event("volume.removed", given.name, message, principal=given.principal)
    live = mirror_holding(draft, given.name)
    if unused or live is None or given.node not in live.nodes:
        return bool(unused)
    if given.node != live.order.primary:
        hint = "a mirror is deleted on both nodes with its last volume"
        raise Refusal("volume.needed", f"{node} has the second copy of {describe_mirror(live)}", hint)
    if users := services_mounting(draft, [given.name]):
        raise Refusal("volume.needed", f"volume {given.name} is mounted by {users[0].name}", "remove that service first")
    draft.put(replace(copy_on(draft, given.name, given.node), since=draft.now, removing=True))
    draft.event("volume.removed", given.name, f"volume deleted on {node}", principal=given.principal)
    return True
