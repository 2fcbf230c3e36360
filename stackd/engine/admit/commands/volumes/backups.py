"""Admission for volume backups: backup targets, backup and restore results, volume moves, and task restarts for them."""

from __future__ import annotations

import msgspec

from stackd.base.ids import ServiceId
from stackd.base.time import Instant
from stackd.engine.admit.commands.services.member_stops import MEMBER_MISSING, members_preventing_stop
from stackd.engine.admit.commands.services.runs import end_run
from stackd.engine.admit.commands.volumes.backup_upkeep import begin_trial, end_trial, request_pointers
from stackd.engine.admit.commands.volumes.mirror_commands import move_mirror, prepare_restore
from stackd.engine.admit.inputs import (
    Applied,
    MoveVolumes,
    RecordRestore,
    ReportBackup,
    RestartVolumeUsers,
    ResumeBackups,
    SetBackupTarget,
)
from stackd.engine.admit.refusal import Refusal
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.volumes.data_users import DataUser, find_data_users
from stackd.engine.slots.volumes.data_writers import record_restored_copy
from stackd.engine.slots.volumes.hostnames import restore_hostnames
from stackd.engine.state.dirty import Dirty, SlotKey, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.limited_access import limit_of
from stackd.engine.state.mirrors.tasks import mirror_to_move
from stackd.engine.state.model import Service
from stackd.engine.state.status import MissingWrites, Volume, VolumeBackup
from stackd.engine.state.values import PauseReason, Principal
from stackd.engine.state.values.data_identity import (
    Candidacy,
)
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_pauses import backup_pause, end_pause, pause_backups
from stackd.engine.state.volumes.backup_scope import anonymous_path
from stackd.engine.state.volumes.copies import (
    as_next_generation,
    copy_on,
    identity_of,
    lineage_on_disk,
    new_lineage,
)
from stackd.engine.state.volumes.restore_history import (
    data_history,
    is_new,
    record_decision,
    update_data_history,
)
from stackd.engine.state.volumes.task_data import holder_of, users_of
from stackd.engine.update.containment import for_successor

TARGETS_MAX = 64
"""Maximum number of backup targets. They are stored in the cluster record, which is always rewritten as a whole."""

RESTORED_MAX = 500
"""Maximum number of restored snapshots per backup target that are exempt from retention. Beyond that, the snapshot that was
restored first loses its exemption.
"""


def set_backup_target(draft: Draft, dirty: Dirty, given: SetBackupTarget) -> Applied:
    """Add, replace or remove the backup target with the given name."""
    cluster = draft.cluster
    if cluster is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    others = tuple(one for one in cluster.backup_targets if one.name != given.name)
    if given.target is None and len(others) == len(cluster.backup_targets):
        hint = "run `stackd backup target ls` to list the targets"
        raise Refusal("backup.target.unknown", f'no backup target named "{given.name}"', hint)
    if given.target is not None and len(others) >= TARGETS_MAX:
        raise Refusal("cluster.setting", f"a cluster can have at most {TARGETS_MAX} backup targets")
    restored = next((one.restored for one in cluster.backup_targets if one.name == given.name), ())
    added = () if given.target is None else (msgspec.structs.replace(given.target, restored=restored),)
    draft.put(msgspec.structs.replace(cluster, backup_targets=(*others, *added)))
    update_data_history(draft, surveys=tuple(one for one in data_history(draft).surveys if one.target != given.name))
    dirty.capacity_changed = True  # a new volume may have waited for this target
    text = f"backup target set to {added[0].location}" if added else "backup target removed"
    draft.event("backup.target", given.name, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def report_backup(draft: Draft, given: ReportBackup) -> Applied:
    """Record the result of a volume or cluster backup. A failed backup keeps the record of the last successful one."""
    copy = draft.volumes.get(f"{given.name}@{given.node}") if given.name else draft.cluster
    if copy is None:
        return Applied(changed=False)
    known, kind = (copy.backup, "volume") if isinstance(copy, Volume) else (copy.last_backup, "cluster")
    backup, subject = given.backup, given.name or "cluster"
    if backup.snapshot:
        backup = msgspec.structs.replace(backup, at=draft.now)
        draft.event(
            f"{kind}.backed_up",
            subject,
            f"backed up as snapshot {backup.snapshot} in {backup.target}",
            principal=given.principal,
        )
    else:
        last = known or VolumeBackup(target=backup.target)
        backup = msgspec.structs.replace(last, failed_at=draft.now, error=backup.error)
        draft.event(f"{kind}.backup_failed", subject, backup.error, principal=given.principal)
    if isinstance(copy, Volume):
        identity = copy.identity
        if identity is not None and given.backup.snapshot:
            identity = msgspec.structs.replace(identity, backups=identity.backups + 1)
        draft.put(msgspec.structs.replace(copy, backup=backup, identity=identity))
    else:
        draft.put(msgspec.structs.replace(copy, last_backup=backup))
    return Applied(changed=True, version=draft.next_version)


def record_restore(draft: Draft, dirty: Dirty, given: RecordRestore) -> Applied:
    """Record the progress of restoring a volume from a backup: add the volumes that the restore creates on the node to the
    cluster state, and delete those that the restore has removed again.
    """
    if given.stage == "started":
        prepare_restore(draft, given)
    status = draft.node_statuses.get(given.node)
    hostname = status.description.hostname if status is not None else ""
    for name in given.created:
        known = draft.volumes.get(f"{name}@{given.node}")
        if given.stage == "started":
            draft.put(known or Volume(name=name, node_id=given.node, hostname=hostname, since=draft.now))
        elif known is not None and not known.holders and (given.stage == "failed" or name not in (given.name, given.kept)):
            draft.delete(Volume, known.key)
    if not given.is_move:
        _protect_restore(draft, given)
    if given.stage == "started":  # the end may never be recorded
        draft.event("volume.restoring", given.name, f"restoring snapshot {given.backup.snapshot} on {hostname}")
    if given.stage != "done":
        return Applied(changed=True, version=draft.next_version)
    _record_restored_data(draft, given)
    _record_missing_writes(draft, given)
    _restore_hostnames(draft, dirty, given)
    record_restored_copy(draft, given.name, given.node, draft.now if given.is_move else given.backup.at)
    dirty.capacity_changed = True
    before = f"; the previous data is in {given.kept}" if given.kept else ""
    text = f"restored from snapshot {given.backup.snapshot} on {hostname}{before}"
    draft.event("volume.restored", given.name, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _record_restored_data(draft: Draft, given: RecordRestore) -> None:
    """Give a restored copy the lineage of its snapshot, and the volume that keeps the previous content the previous lineage."""
    copy = copy_on(draft, given.name, given.node)
    if given.kept:
        kept = as_next_generation(draft, copy_on(draft, given.kept, given.node), lineage_on_disk(copy, draft.now))
        draft.put(msgspec.structs.replace(kept, since=kept.since or draft.now, backup=None, removing=False, found=None))
    lineage = given.lineage or new_lineage(copy, draft.now)
    for other in [one for one in draft.copies_of(given.name) if one.key != copy.key and not given.is_move]:
        is_related = identity_of(other).lineage == given.lineage
        if other.candidacy is Candidacy.DISPUTED or (is_related and other.candidacy is Candidacy.FOUND):
            draft.put(msgspec.structs.replace(other, candidacy=None))
        elif is_related and (other.candidacy is Candidacy.RESTORED or (other.holders and copy.holders)):
            lineage = new_lineage(copy, draft.now)  # two replicas will write to the same data separately
    restored = as_next_generation(draft, copy, lineage, given.generation)
    draft.put(
        msgspec.structs.replace(
            restored,
            since=copy.since or draft.now,
            target=anonymous_path(draft, given.name),
            backup=msgspec.structs.replace(given.backup, restored_as=identity_of(restored).generation),
            removing=False,
            found=None,
            candidacy=None if copy.holders or given.is_move else Candidacy.RESTORED,
        )
    )


def _restore_hostnames(draft: Draft, dirty: Dirty, given: RecordRestore) -> None:
    """Return to the host names of a backup. The tasks that have waited for the data were created with other names."""
    renamed = restore_hostnames(draft, copy_on(draft, given.name, given.node), given.hostnames)
    users = [user for user in find_data_users(draft, given.node, [given.name]) if holder_of(user.service, user.task) in renamed]
    settled = [user for user in users if active_rollout(draft, user.service) is None]
    _restart(draft, dirty, settled, "its data was backed up under another host name")


def _record_missing_writes(draft: Draft, given: RecordRestore) -> None:
    """Store which writes an automatic restore has given up. Any other restore ends that notice, because a user chose it."""
    missing = MissingWrites(backed_up_at=given.backup.at, restored_at=draft.now) if given.replaces_lost_data else None
    draft.put(msgspec.structs.replace(copy_on(draft, given.name, given.node), missing_writes=missing))


def _protect_restore(draft: Draft, given: RecordRestore) -> None:
    """Exempt the snapshot of a restore from retention, and pause the volume's scheduled backups.

    Both begin when the restore starts, because its end may never be recorded. A restore that fails cleanly ends its own pause.
    """
    if given.stage == "failed":
        if (pause := backup_pause(draft, given.name)) is not None and pause.reason is PauseReason.RESTORING:
            end_pause(draft, given.name)
        return
    pause_backups(draft, given.name, PauseReason.RESTORED if given.stage == "done" else PauseReason.RESTORING)
    if given.is_borrowed:
        begin_trial(draft, given.name)
    if given.stage == "done":
        request_pointers(draft, [given.name])
    if (cluster := draft.cluster) is not None:
        snapshot = given.backup.snapshot
        targets = tuple(
            msgspec.structs.replace(one, restored=(*one.restored, snapshot)[-RESTORED_MAX:])
            if one.name == given.backup.target and snapshot not in one.restored
            else one
            for one in cluster.backup_targets
        )
        draft.put(msgspec.structs.replace(cluster, backup_targets=targets))


def resume_backups(draft: Draft, given: ResumeBackups) -> Applied:
    """End the pause of a volume's scheduled backups, if any, and make its snapshots the ones that a rebuild restores."""
    if backup_pause(draft, given.name) is None and not draft.copies_of(given.name):
        raise Refusal("volume.unknown", f'no volume named "{given.name}"', "run `stackd volume ls` to list the volumes")
    end_trial(draft, given.name)
    if not is_new(draft, given.name):
        record_decision(draft, given.name)
    end_pause(draft, given.name)
    for copy in list(draft.copies_of(given.name)):
        draft.put(msgspec.structs.replace(copy, missing_writes=None))
    draft.event("volume.backups_resumed", given.name, "scheduled backups resumed", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def move_volumes(draft: Draft, dirty: Dirty, given: MoveVolumes) -> Applied:
    """Pin the replicas whose volumes were copied to another node to that node, and restart them there. The copies on the old
    node are kept, but not mounted. Volumes in a mirror needn't be copied, and follow it.
    """
    if (mirror := mirror_to_move(draft, given.names)) is not None:
        move_mirror(draft, mirror, given)
        return Applied(changed=True, version=draft.next_version)
    status = draft.node_statuses.get(given.to)
    hostname = status.description.hostname if status is not None else ""
    holders = {holder for name in given.names for holder in users_of(draft, copy_on(draft, name, given.node))}
    services = filter(None, map(draft.service_named, sorted({holder.service for holder in holders})))
    if why := why_unfit(draft, services, given.to, holders):  # the room may have been taken while the data was copied
        raise Refusal("volume.unsuitable", f"cannot move {given.names[0]} to {hostname}: {why}", "choose another node")
    for name in given.names:
        copy = draft.volumes.get(f"{name}@{given.node}")
        if copy is None or not copy.holders:
            raise Refusal(
                "volume.elsewhere",
                f"the data of volume {name} is not on the node that it was to be moved from",
                "run `stackd volume ls` to see which node has it",
            )
        target_copy = as_next_generation(draft, copy_on(draft, name, given.to), identity_of(copy).lineage)
        since = target_copy.since or draft.now
        target_copy = msgspec.structs.replace(target_copy, missing_writes=copy.missing_writes)
        draft.put(msgspec.structs.replace(target_copy, holders=copy.holders, since=since, backup=copy.backup))
        draft.put(msgspec.structs.replace(copy, holders=()))
        draft.event("volume.moved", name, f"volume moved from {copy.hostname} to {hostname}", principal=given.principal)
    users = find_data_users(draft, given.node, given.names)
    _check_owners(draft, given.principal, given.names[0], users)
    _restart(draft, dirty, users, "the task's volume was moved to another node")
    dirty.capacity_changed = True  # retry pending tasks, such as those evicted from a drained node
    return Applied(changed=True, version=draft.next_version)


def restart_volume_users(draft: Draft, dirty: Dirty, given: RestartVolumeUsers) -> Applied:
    """Restart the tasks that use a volume on a node. Raises Refusal if one of them must keep running."""
    users = find_data_users(draft, given.node, [given.name], given.stacks)
    _check_owners(draft, given.principal, given.name, users)
    if given.is_backup and (missing := members_preventing_stop(draft, given.node, users)):
        raise Refusal(MEMBER_MISSING, f"cannot stop the tasks of {given.name} for a backup: {missing[0]} is missing")
    for service in _restart(draft, dirty, users, given.reason):
        draft.event("service.restarted", service.name, given.reason, stack=service.stack, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _check_owners(view: View, principal: Principal, name: str, users: list[DataUser]) -> None:
    """Raise Refusal if a limited user would stop another stack's task. It may have arrived since the request was authorized."""
    if (limit := limit_of(view, principal)) is None:
        return
    for user in users:
        if not limit.covers(user.service.stack):
            message = f"cannot stop {user.service.name}, which uses {name}: {principal.name} is limited to the stacks {limit}"
            raise Refusal("policy.limit", message, "ask an admin to run the command")


def _restart(draft: Draft, dirty: Dirty, users: list[DataUser], reason: str) -> list[Service]:
    """Replace tasks, regardless of their restart policy. Return their services.

    A one-off command is stopped instead, because it must not run twice.
    """
    affected: dict[ServiceId, set[SlotKey]] = {}
    restarted = []
    for user in users:
        affected.setdefault(user.service.id, set()).add(slot_key(user.task))
    for service_id in sorted(affected):
        service = draft.services.get(service_id)
        if service is None or service.removing:
            continue
        if service.one_off is not None:
            end_run(draft, dirty, service, reason)
            continue
        if (rollout := active_rollout(draft, service)) is not None and not rollout.awaited:
            raise Refusal(
                "volume.rollout", f"service {service.name} is being updated", "try again when the update has finished"
            )
        slots = SlotSet(draft, service, affected[service_id])
        for slot in slots.in_scope():
            restarts: tuple[Instant, ...] = ()
            version = slots  # a paused or waiting update must not spread
            for task in slot.live[::-1]:
                slots.stop(task, reason)
                restarts, version = task.restarts, for_successor(slots, task, is_moving=True)
            slots.start(version.create_task(slot.key, reason, held=True, restarts=restarts), reason)
        dirty.mark([service_id])
        restarted.append(service)
    return restarted
