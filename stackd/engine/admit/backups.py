"""Backups of volumes: where they are kept, what became of them, and tasks that make way for a while."""

from __future__ import annotations

import msgspec

from stackd.base.ids import NodeId, ServiceId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import Applied, MoveVolumes, NoteRestored, ReportBackup, RestartUsers, SetBackupTarget
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.rollout import active_rollout
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.tasks import Slots
from stackd.engine.slots.volumes import kept_volumes
from stackd.engine.state.dirty import Dirty, SlotKey, key_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.taskstate import is_terminal

TARGETS_MAX = 64
"""All lie in the cluster's own record, which is written as a whole."""


def set_backup_target(draft: Draft, given: SetBackupTarget) -> Applied:
    """Take the place of the target of this name, or forget it."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster has no record yet", "try again in a moment")
    others = tuple(one for one in present.backup_targets if one.name != given.name)
    if given.target is None and len(others) == len(present.backup_targets):
        hint = "`stackd backup target ls` lists them"
        raise Refusal("backup.target.unknown", f'there is no target "{given.name}"', hint)
    if given.target is not None and len(others) >= TARGETS_MAX:
        raise Refusal("cluster.setting", f"a cluster has at most {TARGETS_MAX} backup targets")
    added = () if given.target is None else (given.target,)
    draft.put(msgspec.structs.replace(present, backup_targets=(*others, *added)))
    text = f"backups may go to {added[0].location}" if added else "backups go there no longer"
    draft.event("backup.target", given.name, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def report_backup(draft: Draft, given: ReportBackup) -> Applied:
    """Note when and how a volume was backed up. A failure leaves the last good backup on record."""
    copy = draft.volumes.get(f"{given.name}@{given.node}") if given.name else draft.cluster
    if copy is None:
        return Applied(changed=False)
    known, kind = (copy.backup, "volume") if isinstance(copy, Volume) else (copy.last_backup, "cluster")
    backup, subject = given.backup, given.name or "cluster"
    if backup.snapshot:
        backup = msgspec.structs.replace(backup, at=draft.now)
        draft.event(f"{kind}.backed_up", subject, f"snapshot {backup.snapshot} in {backup.target}", principal=given.principal)
    else:
        last = known or VolumeBackup(target=backup.target)
        backup = msgspec.structs.replace(last, failed_at=draft.now, error=backup.error)
        draft.event(f"{kind}.backup_failed", subject, backup.error, principal=given.principal)
    if isinstance(copy, Volume):
        draft.put(msgspec.structs.replace(copy, backup=backup))
    else:
        draft.put(msgspec.structs.replace(copy, last_backup=backup))
    return Applied(changed=True, version=draft.next_version)


def note_restored(draft: Draft, given: NoteRestored) -> Applied:
    """Have the volumes on record that a restore has made."""
    status = draft.node_statuses.get(given.node)
    hostname = status.description.hostname if status is not None else ""
    for name, backup in ((given.name, given.backup), (given.kept, None)):
        if name:
            copy = draft.volumes.get(f"{name}@{given.node}") or Volume(name=name, node_id=given.node, hostname=hostname)
            draft.put(msgspec.structs.replace(copy, since=copy.since or draft.now, backup=backup))
    before = f"; what was there before is in {given.kept}" if given.kept else ""
    text = f"has what snapshot {given.backup.snapshot} has, on {hostname}{before}"
    draft.event("volume.restored", given.name, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def move_volumes(draft: Draft, dirty: Dirty, given: MoveVolumes) -> Applied:
    """Have the slots follow their data. The copies that are left are kept, and mounted by nobody."""
    status = draft.node_statuses.get(given.to)
    hostname = status.description.hostname if status is not None else ""
    for name in given.names:
        copy = draft.volumes.get(f"{name}@{given.node}")
        if copy is None or not copy.holders:
            raise Refusal("volume.elsewhere", f"the data of {name} is not on that node", "`stackd volume ls` shows where it is")
        there = draft.volumes.get(f"{name}@{given.to}") or Volume(name=name, node_id=given.to, hostname=hostname)
        since = there.since or draft.now
        draft.put(msgspec.structs.replace(there, holders=copy.holders, since=since, backup=copy.backup))
        draft.put(msgspec.structs.replace(copy, holders=()))
        draft.event("volume.moved", name, f"from {copy.hostname} to {hostname}", principal=given.principal)
    _restart(draft, dirty, given.node, given.names, "its data is on another node")
    dirty.room = True  # for tasks that wait already, as those of a drained node do
    return Applied(changed=True, version=draft.next_version)


def restart_users(draft: Draft, dirty: Dirty, given: RestartUsers) -> Applied:
    """Have the tasks make way."""
    for service in _restart(draft, dirty, given.node, (given.name,), given.reason):
        draft.event("service.restarted", service.name, given.reason, stack=service.stack, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _restart(draft: Draft, dirty: Dirty, node: NodeId, volumes: tuple[str, ...], reason: str) -> list[Service]:
    """Stop the tasks on the node that use one of the volumes, whatever their restart policies say, and make one for each of
    their slots; their services."""
    concerned: dict[ServiceId, set[SlotKey]] = {}
    restarted = []
    for task in draft.tasks_of_node(node):
        row = draft.specs.get(task.spec)
        uses = row is not None and not set(volumes).isdisjoint(kept_volumes(row.spec))
        if uses and is_live(task) and not is_terminal(draft.status_of(task.id).state):
            concerned.setdefault(task.service_id, set()).add(key_of(task))
    for service_id in sorted(concerned):
        service = draft.services.get(service_id)
        if service is None or service.removing:
            continue
        if active_rollout(draft, service) is not None:
            raise Refusal("volume.rollout", f"{service.name} is just being updated", "try again when that is over")
        slots = Slots(draft, service, concerned[service_id])
        for slot in slots.in_scope():
            restarts: tuple[Instant, ...] = ()
            for task in list(slot.live):
                slots.stop(task, reason)
                restarts = task.restarts
            slots.start(slots.make(slot.key, reason, held=True, restarts=restarts), reason)
        dirty.mark([service_id])
        restarted.append(service)
    return restarted
