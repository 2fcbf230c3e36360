"""The calls of the Control service that are about backups of volumes: where they are kept, making them, and getting data
back."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.views import BackupView, View
from stackd.backup.repository import Repository
from stackd.engine.state.values import UserRole


class BackupTargetView(View, frozen=True, kw_only=True):
    """A place for backups. `credentials` says in words what opens it."""

    name: str
    location: str
    credentials: tuple[str, ...]
    changed_at: str | None


class BackupTargets(Message, frozen=True, kw_only=True):
    items: tuple[BackupTargetView, ...]


class AddTargetRequest(Message, frozen=True, kw_only=True):
    """Keep backups there from now on, under this name. The repository is made if there is none."""

    name: str
    repository: Repository


class TargetRequest(Message, frozen=True, kw_only=True):
    name: str


class BackupRequest(Message, frozen=True, kw_only=True):
    """Back up a volume. `to` is a target, "" the only one or that of the last backup; `node` is needed if several have the
    volume. `before` and `stops` are as in `volumework.BackUp`."""

    volume: str
    to: str = ""
    node: str = ""
    before: str = ""
    stops: bool = False


class BackupNews(Message, frozen=True, kw_only=True):
    """What is being done, and at the end what came of it."""

    step: str = ""
    backup: BackupView | None = None


class SnapshotsRequest(Message, frozen=True, kw_only=True):
    """`source` is a target as in `BackupRequest.to`, `node` the one whose copy was backed up."""

    volume: str
    source: str = ""
    node: str = ""


class SnapshotView(View, frozen=True, kw_only=True):
    """What a volume held at a moment. `node` is where it was then."""

    id: str
    volume: str
    target: str
    at: str | None
    node: str


class Snapshots(Message, frozen=True, kw_only=True):
    """The latest first."""

    items: tuple[SnapshotView, ...]


class RestoreRequest(Message, frozen=True, kw_only=True):
    """Have a volume hold what it held then. `snapshot` "" is the latest; `to` is a node, "" the one that has the volume.
    `name`: lay it out as a volume of this name, and leave everything else as it is."""

    volume: str
    source: str = ""
    snapshot: str = ""
    to: str = ""
    name: str = ""


class RestoredView(View, frozen=True, kw_only=True):
    """`kept` is the volume with what was there before, "" if there was nothing."""

    volume: str
    node: str
    snapshot: str
    at: str | None
    kept: str


class RestoreNews(Message, frozen=True, kw_only=True):
    """What is being done, and at the end what came of it."""

    step: str = ""
    restored: RestoredView | None = None


class MoveRequest(Message, frozen=True, kw_only=True):
    """Bring a volume to the node `to`, through a target (as in `BackupRequest.to`), with all others that the same services
    use."""

    volume: str
    to: str
    through: str = ""


class MovedView(View, frozen=True, kw_only=True):
    """`volumes` are there now; the copies on the node `source` are kept, and nobody uses them."""

    volumes: tuple[str, ...]
    source: str
    node: str


class MoveNews(Message, frozen=True, kw_only=True):
    """What is being done, and at the end what came of it."""

    step: str = ""
    moved: MovedView | None = None


BACKUP_TARGETS = Unary("Control.BackupTargets", Empty, BackupTargets, needs=UserRole.VIEWER)
ADD_BACKUP_TARGET = Unary("Control.AddBackupTarget", AddTargetRequest, BackupTargetView)
REMOVE_BACKUP_TARGET = Unary("Control.RemoveBackupTarget", TargetRequest, Empty)
BACK_UP_VOLUME = Streaming("Control.BackUpVolume", BackupRequest, BackupNews, needs=UserRole.DEPLOYER)
SNAPSHOTS = Unary("Control.Snapshots", SnapshotsRequest, Snapshots, needs=UserRole.VIEWER)
RESTORE_VOLUME = Streaming("Control.RestoreVolume", RestoreRequest, RestoreNews, needs=UserRole.DEPLOYER)
MOVE_VOLUME = Streaming("Control.MoveVolume", MoveRequest, MoveNews, needs=UserRole.DEPLOYER)

BACKUP_METHODS = methods_in(globals())
