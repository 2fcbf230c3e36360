"""The summary of a cluster that `stackd status` shows."""

from __future__ import annotations

from stackd.api.views.base import View
from stackd.api.views.ingress import EntryNameView, NameView
from stackd.api.views.mirrors import MirrorView
from stackd.api.views.problems import ProblemView
from stackd.api.views.services import StackView
from stackd.api.views.sources import SourceView
from stackd.api.views.volumes import BackupView


class NewerImageView(View, frozen=True, kw_only=True):
    """An image whose tag now resolves to a different digest than the one that `services` run.

    - `command`: deploys it, for the first of them at least.
    - `is_base`: their images were built from it.
    """

    image: str
    services: tuple[str, ...]
    command: str = ""
    is_base: bool = False


class KeptBuildView(View, frozen=True, kw_only=True):
    """A service that runs an older local build than its nodes have under its tag."""

    service: str
    stack: str
    message: str
    hint: str


class MissingBackupView(View, frozen=True, kw_only=True):
    """A service with a known database that has neither a backup nor a schedule."""

    service: str
    stack: str
    hint: str


class StatusView(View, frozen=True, kw_only=True):
    """The output of `stackd status`.

    - `sync`: synced | out-of-sync | error | unknown.
    - `health`: healthy | progressing | degraded | failed.
    - `converged`: covers all stacks, including those whose removal is `held_back` for approval.
    - `troubles`: node errors.
    - `problems`: all problems, starting with those that need an operator.
    - `backups`: the last backup of each volume with a schedule.
    - `names`: the ingress routes.
    - `cluster_backup`: the last backup of the cluster state, or None if it has no schedule.
    """

    cluster_id: str
    version: str
    leader: str
    sync: str
    health: str
    converged: bool
    sources: tuple[SourceView, ...]
    stacks: tuple[StackView, ...]
    nodes: int
    nodes_ready: int
    held_back: tuple[str, ...] = ()
    troubles: tuple[str, ...] = ()
    problems: tuple[ProblemView, ...] | None = None
    newer_images: tuple[NewerImageView, ...] = ()
    kept_builds: tuple[KeptBuildView, ...] = ()
    backups: tuple[BackupView, ...] = ()
    names: tuple[NameView, ...] = ()
    cluster_backup: BackupView | None = None
    cluster_name: str = ""
    single_points: tuple[str, ...] | None = None
    """The kinds of `LossCostView` that the loss of some node would have, except `placement`. None with only one node."""
    entry_dns: tuple[EntryNameView, ...] = ()
    """The DNS records that follow the entry nodes."""
    missing_backups: tuple[MissingBackupView, ...] = ()
    mirrors: tuple[MirrorView, ...] = ()
