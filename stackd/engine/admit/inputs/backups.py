"""The commands and reports of backups and restores."""

from __future__ import annotations

from typing import Literal

from stackd.base.ids import NodeId
from stackd.base.records import Record
from stackd.engine.state.status import Holder, VolumeBackup
from stackd.engine.state.values import BackupTarget, Principal


class SetBackupTarget(Record):
    """Command to add or replace the backup target called `name`, or to remove it if `target` is None."""

    name: str
    target: BackupTarget | None
    principal: Principal


class ReportBackup(Record):
    """Report of a backup of a volume, or of the cluster state if `name` is "".

    After a failure, `backup` has no snapshot. The engine sets its timestamps to the time at which it processes the report.
    """

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal


class RecordRestore(Record):
    """Report that a node restored `backup` into the volume `name`. `kept` is the volume with the previous data, or "".

    `created` names the volumes that the restore creates, some only temporarily. They are recorded when it has started.
    `is_move` means that the data is the volume's latest, so the snapshot needs no protection and backups go on.
    `lineage` and `generation` are those of the snapshot, if it has any. `is_borrowed` means that another cluster made it.
    `replaces_lost_data` marks the automatic restore of `when_lost: restore`. `hostnames` are those that its replicas had.
    """

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal
    kept: str = ""
    created: tuple[str, ...] = ()
    stage: Literal["started", "failed", "done"] = "done"
    is_move: bool = False
    lineage: str = ""
    generation: int = 0
    is_borrowed: bool = False
    replaces_lost_data: bool = False
    hostnames: tuple[tuple[Holder, str], ...] = ()


class ResumeBackups(Record):
    """Command to resume the scheduled backups of a volume, which a restore or release has paused."""

    name: str
    principal: Principal
