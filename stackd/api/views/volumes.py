"""Views of volumes and their backups."""

from __future__ import annotations

from stackd.api.views.base import View
from stackd.api.views.mirrors import MirrorView
from stackd.api.views.problems import WarningView


class BackupView(View, frozen=True, kw_only=True):
    """The last successful backup of a volume; `at` is None if there is none. `error` is set if a later backup failed.
    `added_bytes` is the data that the backup repository didn't have yet, and writes to the volume were blocked for
    `held_seconds`.
    """

    volume: str
    node: str
    target: str
    at: str | None
    snapshot: str
    size_bytes: int
    added_bytes: int
    held_seconds: float
    failed_at: str | None
    error: str
    warnings: tuple[WarningView, ...] = ()
    """The reasons why the snapshot may be less consistent than was asked for."""


class VolumeView(View, frozen=True, kw_only=True):
    """The copy of a volume on one node. `state` is current (it has the live data of the service replicas in `used_by`), stale
    (an old copy that is kept but not mounted), orphaned (the last data of services that no longer use it) or removing. `since`
    is the time of the first write.
    """

    name: str
    node: str
    node_id: str
    node_state: str
    state: str
    used_by: tuple[str, ...]
    since: str | None
    backup: BackupView | None = None
    pins_tasks: bool = True
    """False if the replicas in `used_by` may start on another node without it."""
    can_back_up: bool = True
    """False for a copy that backups don't cover, such as a host folder that no `backup.folders` names."""
    anonymous_path: str = ""
    """For a kept anonymous volume, its path in the container."""
    mirror: MirrorView | None = None
    """The mirror that has this copy's data, or is getting it."""


class LeavePlan(View, frozen=True, kw_only=True):
    """The data in use that only a leaving node has, with the commands that move it. `effect` says what follows otherwise."""

    warnings: tuple[WarningView, ...] = ()
    effect: str = ""
