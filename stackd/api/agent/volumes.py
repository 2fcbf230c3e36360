"""What managers have nodes do with the contents of volumes, and what becomes of it: a part of the agent's stream
(`dispatch`)."""

from __future__ import annotations

from stackd.backup.repository import Repository
from stackd.backup.snapshots import Snapshot
from stackd.base.records import Record
from stackd.base.time import Duration
from stackd.spec.stack import Keep

MAKES_BACKUPS = "backup:restic"
"""The word among a node's features that says that restic is there, and that its agent knows `VolumeRequest`."""


class OpenRepository(Record, tag="open-repository"):
    """Find the repository, or make it."""


class ListSnapshots(Record, tag="list-snapshots"):
    """Those with this label, as `BackUp` gives it."""

    label: str


class BackUp(Record, tag="back-up"):
    """Make a snapshot of a volume. `parent` is the last one that is known to be whole, "" for none. `before` is a command for a
    shell in a task that uses the volume; without it nobody writes while the last part is read: tasks are paused, or with
    `stops` stopped. `leaves`: they are stopped, and none starts here before this work is ended: the volume goes elsewhere."""

    volume: str
    label: str
    parent: str = ""
    before: str = ""
    stops: bool = False
    leaves: bool = False


class Restore(Record, tag="restore"):
    """Lay out a snapshot in the volume `into`, which there must not be yet. `over`: then it takes the place of what is in this
    volume, which moves to `into`. `volume` is whose the snapshot is."""

    snapshot: str
    into: str
    over: str = ""


class Tidy(Record, tag="tidy"):
    """Have fewer snapshots with this label, as `keep` says; days end in the `time_zone`. `prune`: also free their room, which
    takes longer."""

    label: str
    keep: Keep
    time_zone: str = "UTC"
    prune: bool = False


class BackupMade(Record):
    """What became of a backup. `held_ns`: so long nobody could write."""

    snapshot: str
    size_bytes: int
    added_bytes: int
    held_ns: Duration


class VolumeRequest(Record, tag="volume-request"):
    """Work with a repository; None ends what has this number."""

    number: int = 0
    repository: Repository | None = None
    work: OpenRepository | ListSnapshots | BackUp | Restore | Tidy | None = None


class VolumeReport(Record, tag="volume-report"):
    """`step` says what the node is at. `stops`: now the tasks on the node that use the volume are to stop; those that follow
    them wait there. The last one `is_over`: with what was asked for, or an error. `kept`: what was in the volume before is in
    `into` now."""

    number: int
    step: str = ""
    stops: bool = False
    is_over: bool = False
    made: BackupMade | None = None
    snapshots: tuple[Snapshot, ...] = ()
    kept: bool = False
    code: str = ""
    error: str = ""
    hint: str = ""
