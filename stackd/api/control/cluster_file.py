"""Control service methods for the cluster file, and for rebuilding a cluster from it."""

from __future__ import annotations

import enum

from stackd.api.control.plans import PLAN_SECONDS, CommandPlan
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import EntryPlanView, View, WarningView
from stackd.base.records import Pairs
from stackd.engine.state.values import Role, UserRole


class RecoveryKeyRequest(Message, frozen=True, kw_only=True):
    """Request to make the private age key `identity` the recovery key."""

    identity: str

    def __repr__(self) -> str:
        return "RecoveryKeyRequest()"


class ExportRequest(Message, frozen=True, kw_only=True):
    """Request for a cluster file whose secrets are encrypted for the recovery key and for `recipients`.

    `repositories` are the hosts and paths of the checkout that it will be written to.
    """

    recipients: tuple[str, ...] = ()
    repositories: tuple[str, ...] = ()


class ExportedFiles(Message, frozen=True, kw_only=True):
    """A cluster file and its encrypted secrets, by path. `source` is the source that manages the cluster, if any."""

    files: dict[str, bytes]
    source: str = ""


class BindNodeRequest(Message, frozen=True, kw_only=True):
    node: str
    entry: str


class PlanLabelsRequest(Message, frozen=True, kw_only=True):
    """Request to predict what is lost if a node is bound to `entry`, if given, and its labels are changed."""

    node: str
    labels: Pairs = ()
    labels_removed: tuple[str, ...] = ()
    entry: str = ""


class DriftView(Message, frozen=True, kw_only=True):
    """The `entries` that differ from the cluster file of `source`, each with a digest that changes when its value does."""

    source: str = ""
    entries: Pairs = ()
    hint: str = ""


class UndoPlan(Message, frozen=True, kw_only=True):
    """The changes and losses that applying the whole cluster file would cause."""

    entries: tuple[EntryPlanView, ...]
    losses: tuple[str, ...]
    digest: str


class UndoDriftRequest(Message, frozen=True, kw_only=True):
    """Request to apply the whole cluster file, if that still has the effect of the plan with the digest `plan`."""

    plan: str


class GapKind(enum.StrEnum):
    CLUSTER = "cluster"
    ENTRY = "entry"
    KEY = "key"
    SOURCE = "source"
    STACK = "stack"
    SERVICE = "service"
    IMAGE = "image"
    DATA = "data"


class GapView(View, frozen=True, kw_only=True):
    """Something that a rebuild would not bring back. `kind` is a `GapKind`."""

    kind: str
    subject: str
    why: str
    fix: str


class RestoredVolumeView(View, frozen=True, kw_only=True):
    name: str
    target: str
    backed_up_at: str | None
    snapshot: str = ""


class RebuildPlanView(View, frozen=True, kw_only=True):
    """The predicted result of a rebuild with `command` and the key `recovery_key`. `notes` are steps that no file can save."""

    gaps: tuple[GapView, ...]
    volumes: tuple[RestoredVolumeView, ...] = ()
    notes: tuple[str, ...] = ()
    command: str = ""
    recovery_key: str = ""


class AwaitedNodeView(View, frozen=True, kw_only=True):
    entry: str
    role: Role


class RebuildProgressView(View, frozen=True, kw_only=True):
    """The state of a rebuild.

    - `lines`: the state of each source and service, by name.
    - `is_busy`: something still happens without a person.
    - `has_failed`: a source is refused, or a service is down and no awaited node could change that.
    - `nodes`, `steps`: the nodes that have yet to join, and what else needs a person.
    - `unfinished`: the sources and services that aren't back yet, or whose members have yet to leave their common host.
      The rebuild is done when there are none, and no `nodes`.
    - `data`: a sentence for each volume with a backup schedule, which says what it has started with.
    """

    lines: dict[str, str]
    is_busy: bool
    has_failed: bool
    stacks: tuple[str, ...]
    nodes: tuple[AwaitedNodeView, ...]
    steps: tuple[WarningView, ...]
    unfinished: tuple[str, ...] = ()
    data: tuple[str, ...] = ()


SET_RECOVERY_KEY = Unary("Control.SetRecoveryKey", RecoveryKeyRequest, Empty)
EXPORT_CLUSTER = Unary("Control.ExportCluster", ExportRequest, ExportedFiles)
BIND_NODE = Unary("Control.BindNode", BindNodeRequest, Empty)
PLAN_LABELS = Unary("Control.PlanLabels", PlanLabelsRequest, CommandPlan)
DRIFT = Unary("Control.Drift", Empty, DriftView, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
PLAN_UNDO_DRIFT = Unary("Control.PlanUndoDrift", Empty, UndoPlan, timeout_seconds=PLAN_SECONDS)
UNDO_DRIFT = Unary("Control.UndoDrift", UndoDriftRequest, Empty, timeout_seconds=PLAN_SECONDS)
PLAN_REBUILD = Unary("Control.PlanRebuild", Empty, RebuildPlanView, timeout_seconds=PLAN_SECONDS)
REBUILD_PROGRESS = Unary("Control.RebuildProgress", Empty, RebuildProgressView)

CLUSTER_FILE_METHODS = methods_in(globals())
