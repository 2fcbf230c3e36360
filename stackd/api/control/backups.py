"""Control service methods for volume backups: managing backup targets, and backing up, restoring and moving volumes."""

from __future__ import annotations

from stackd.api.control.scopes import VISIBLE_VOLUME, VOLUME_BACKUPS
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.views import BackupView, View, WarningView
from stackd.backup.repository import Repository
from stackd.engine.state.values import UserRole


class BackupTargetView(View, frozen=True, kw_only=True):
    """A named repository that volume backups are written to. `credentials` describes the stored credentials without revealing
    them.
    """

    name: str
    location: str
    credentials: tuple[str, ...]
    changed_at: str | None
    warnings: tuple[WarningView, ...] = ()


class BackupTargets(Message, frozen=True, kw_only=True):
    items: tuple[BackupTargetView, ...]


class AddTargetRequest(Message, frozen=True, kw_only=True):
    """Request to register a restic repository under this name as a destination for backups. The repository is created if it
    doesn't exist.
    """

    name: str
    repository: Repository


class TargetRequest(Message, frozen=True, kw_only=True):
    name: str


class BackupRequest(Message, frozen=True, kw_only=True):
    """Request to back up a volume. `to` names the backup repository; "" means the only one, or that of the last backup. `node`
    is required if several nodes have the volume. `before` is a shell command to run first in a task that uses the volume.
    `stops` stops its tasks during the final copy pass instead of pausing them. Without either, the service's backup settings
    apply.
    """

    volume: str
    to: str = ""
    node: str = ""
    before: str = ""
    stops: bool = False


class BackupProgress(Message, frozen=True, kw_only=True):
    """Progress of a backup. The last message has the result, with those of the same replica's `anonymous` volumes."""

    step: str = ""
    backup: BackupView | None = None
    anonymous: tuple[BackupView, ...] = ()


class SnapshotsRequest(Message, frozen=True, kw_only=True):
    """Request to list a volume's backups. `source` names the backup repository to read ("" for the only one, or that of the
    last backup). `node` is the node whose copy of the volume was backed up.
    """

    volume: str
    source: str = ""
    node: str = ""


class SnapshotView(View, frozen=True, kw_only=True):
    """A snapshot of a volume. `node` is the node that had the volume at the time. `exempt` is manual, restored or before-update
    if no retention policy deletes the snapshot. `history` is "own" for an earlier state of the volume's present data, and
    otherwise a name that the snapshots of one other history share.
    """

    id: str
    volume: str
    target: str
    at: str | None
    node: str
    exempt: str = ""
    history: str = ""


class Snapshots(Message, frozen=True, kw_only=True):
    """A list of snapshots, newest first."""

    items: tuple[SnapshotView, ...]


class RestoreRequest(Message, frozen=True, kw_only=True):
    """Request to restore a volume from a snapshot ("" for the latest) on the node `to` ("" for the node that has the volume).
    If `name` is set, the snapshot is restored into a new volume with that name, and nothing else changes.
    """

    volume: str
    source: str = ""
    snapshot: str = ""
    to: str = ""
    name: str = ""
    node: str = ""
    """The node whose copy is restored, if several are in use."""


class RestoredView(View, frozen=True, kw_only=True):
    """The result of restoring a volume from a backup. `kept` names the volume that now has the data from before the restore, or
    is "" if there was none. `dump` is the path of the dump that a pre-backup command wrote, "" if that path is unknown, or None
    if the snapshot has no dump. `backups_paused` means that the volume's scheduled backups wait to be resumed.
    """

    volume: str
    node: str
    snapshot: str
    at: str | None
    kept: str
    dump: str | None = None
    backups_paused: bool = False
    unrestored: tuple[tuple[str, str], ...] = ()
    """The names and paths of the same replica's anonymous volumes that have backups, but still have their present data."""


class RestoreProgress(Message, frozen=True, kw_only=True):
    """Progress of a restore. The last message has the result."""

    step: str = ""
    restored: RestoredView | None = None


class ResumeBackupsRequest(Message, frozen=True, kw_only=True):
    """Request to resume the scheduled backups of a volume. They are paused after `stackd volume restore` or `volume
    abandon`.
    """

    volume: str


class MoveRequest(Message, frozen=True, kw_only=True):
    """Request to move a volume to the node `to`, along with all other volumes of the same services. The data is backed up to
    the repository `through` ("" for the only one, or that of the last backup) and restored from there.
    """

    volume: str
    to: str
    through: str = ""
    node: str = ""
    """The node whose copy moves, if several are in use."""


class MovedView(View, frozen=True, kw_only=True):
    """The result of a volume move: `volumes` are now on `node`. The copies on the node `source` are kept, but unused."""

    volumes: tuple[str, ...]
    source: str
    node: str
    is_mirrored: bool = False
    """They are in a mirror, so `source` has its second copy, and no unused one."""


class MoveProgress(Message, frozen=True, kw_only=True):
    """Progress of a volume move. The last message has the result."""

    step: str = ""
    moved: MovedView | None = None


BACKUP_TARGETS = Unary("Control.BackupTargets", Empty, BackupTargets, needs=UserRole.VIEWER)
ADD_BACKUP_TARGET = Unary("Control.AddBackupTarget", AddTargetRequest, BackupTargetView)
REMOVE_BACKUP_TARGET = Unary("Control.RemoveBackupTarget", TargetRequest, Empty)
BACK_UP_VOLUME = Streaming("Control.BackUpVolume", BackupRequest, BackupProgress, needs=UserRole.DEPLOYER, scope=VISIBLE_VOLUME)
SNAPSHOTS = Unary("Control.Snapshots", SnapshotsRequest, Snapshots, needs=UserRole.VIEWER, scope=VISIBLE_VOLUME)
RESTORE_VOLUME = Streaming(
    "Control.RestoreVolume", RestoreRequest, RestoreProgress, needs=UserRole.DEPLOYER, scope=VOLUME_BACKUPS
)
RESUME_BACKUPS = Unary("Control.ResumeBackups", ResumeBackupsRequest, Empty, needs=UserRole.DEPLOYER, scope=VOLUME_BACKUPS)
MOVE_VOLUME = Streaming("Control.MoveVolume", MoveRequest, MoveProgress, needs=UserRole.DEPLOYER, scope=VOLUME_BACKUPS)

BACKUP_METHODS = methods_in(globals())
