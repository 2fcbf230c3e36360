"""A manager's requests to back up, restore and remove a node's volumes, and the agent's reports."""

from __future__ import annotations

from stackd.backup.repository import Repository
from stackd.backup.snapshots import Snapshot
from stackd.base.ids import ServiceId
from stackd.base.records import Record
from stackd.base.time import Duration
from stackd.engine.state.values.data_identity import DataIdentity
from stackd.spec.stack import Keep, Mount

BACKUP_FEATURE = "backup:restic"
"""Feature flag by which a node tells managers that restic is installed, and that its agent can back up and restore volumes."""


class OpenRepository(Record, tag="open-repository"):
    """Request to open the backup repository, creating it if necessary."""


class ListSnapshots(Record, tag="list-snapshots"):
    """Request to list the volume snapshots that have this label in a backup repository.

    With `widely`, list those of all copies of the volume, or of all volumes if the label is "", and their pointers. Older
    agents ignore that.
    """

    label: str
    widely: bool = False


class FolderAccess(Record):
    """The service for which a host folder is backed up or restored, with its mounts and the host paths that it is `allowed`."""

    service: ServiceId
    mounts: tuple[Mount, ...]
    allowed: tuple[str, ...]


class BackUp(Record, tag="back-up"):
    """Request for an agent to back up a volume as a restic snapshot.

    `parent` is the last snapshot known to be complete, or "". `before` is a shell command to run first in a task that uses the
    volume. Without it, the volume's tasks are paused during the final copy pass, or stopped if `stops` is set. `leaves` means
    that the volume is moving to another node: its tasks are stopped, and none starts here until the request is ended. `tags`
    are added to the snapshot. If `volume` is a path, the node checks it against `access`.
    """

    volume: str
    label: str
    parent: str = ""
    before: str = ""
    stops: bool = False
    leaves: bool = False
    tags: tuple[str, ...] = ()
    access: FolderAccess | None = None
    held_stacks: tuple[str, ...] | None = None
    """If set, the tasks of other stacks are neither paused, nor awaited, nor kept from starting."""


class BackUpTogether(Record, tag="back-up-together"):
    """Request to back up several volumes at one moment. The orders agree in `before`, `stops` and `held_stacks`."""

    orders: tuple[BackUp, ...]


class Restore(Record, tag="restore"):
    """Request to restore a snapshot into the new volume `into`, which must not exist yet. If `over` names a volume, the
    restored data then replaces that volume's content, and the old content moves to `into`.

    Requests with the same `token` are steps of one restore. The agent skips what it has already done for them, so a download
    can be made ahead, and a repeated request doesn't swap the content back.

    If `over` is a path, `into` is its sibling, and the node checks it against `access`. With `only_if_empty`, it refuses a
    folder that has files. A new volume gets `mark` before any of its data.
    """

    snapshot: str
    into: str
    over: str = ""
    token: str = ""
    access: FolderAccess | None = None
    only_if_empty: bool = False
    mark: DataIdentity | None = None


class AddPointer(Record, tag="add-pointer"):
    """Request to record which snapshot is current (`stackd.backup.pointers`)."""

    label: str
    tags: tuple[str, ...]


class ExpireSnapshots(Record, tag="tidy"):
    """Request to delete the backup snapshots with this label that the retention policy `keep` no longer covers, counting days
    in `time_zone`. `prune` also frees their disk space, which takes longer. The IDs in `exempt` are kept. If `only` is set, the
    policy applies to those IDs alone.
    """

    label: str
    keep: Keep
    time_zone: str = "UTC"
    prune: bool = False
    exempt: tuple[str, ...] = ()
    only: tuple[str, ...] | None = None


class BackupResult(Record):
    """The result of a backup. `held_ns` is how long writes to the volume were blocked."""

    snapshot: str
    size_bytes: int
    added_bytes: int
    held_ns: Duration
    before_errors: str = ""
    """The error output of a pre-backup command that has exited with 0."""


class VolumeRequest(Record, tag="volume-request"):
    """Request for an agent to run an operation on a backup repository. A `work` of None ends the operation with this number."""

    number: int = 0
    repository: Repository | None = None
    work: OpenRepository | ListSnapshots | BackUp | BackUpTogether | Restore | ExpireSnapshots | AddPointer | None = None


class VolumeReport(Record, tag="volume-report"):
    """Progress of a backup or restore on a node. `step` describes the current step.

    `stops` asks the manager to stop the node's tasks that use the volume now; their replacements wait on the node. The last
    report has `is_over` set, with the result or an error. `kept` means that the volume's previous content is now in `into`.
    """

    number: int
    step: str = ""
    stops: bool = False
    is_over: bool = False
    made: BackupResult | None = None
    snapshots: tuple[Snapshot, ...] = ()
    kept: bool = False
    code: str = ""
    error: str = ""
    hint: str = ""
    made_together: tuple[BackupResult, ...] = ()
    """The results of `BackUpTogether`, in its order."""
    shares_disk: bool = False
    """The result of `OpenRepository`: the repository is a directory on the file system that has the node's volumes."""


class RemoveVolumes(Record, tag="remove-volumes"):
    """Request to delete unused volumes."""

    names: tuple[str, ...]


class VolumesRemoved(Record, tag="volumes-removed"):
    """The agent's confirmation that the volumes which the manager asked it to delete are gone from its node, or never
    existed.
    """

    names: tuple[str, ...]
