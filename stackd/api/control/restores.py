"""The API for rollbacks with data and for rehearsals. Both continue in the cluster, and clients poll for the result."""

from __future__ import annotations

from stackd.api.control.revisions import RollbackPreview, RollbackRevisionRequest
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import RehearsalView, SavedVolumeView, View
from stackd.base.time import Duration
from stackd.engine.state.values import UserRole


class StackRequest(Message, frozen=True, kw_only=True):
    name: str


class DataRollbackPreview(View, frozen=True, kw_only=True):
    rollback: RollbackPreview
    volumes: tuple[SavedVolumeView, ...]


class DataRollbackView(View, frozen=True, kw_only=True):
    """The cluster's latest rollback with data.

    - `phase`: downloading | exchanging | done | failed. An `error` during the exchange is retried.
    - `step`: what it is doing or waiting for.
    - `services`: the services, other than jobs, that run when it has ended.
    """

    id: str
    commit: str
    phase: str
    step: str
    error: str
    volumes: tuple[SavedVolumeView, ...]
    services: tuple[str, ...]


class RehearseRequest(Message, frozen=True, kw_only=True):
    """Request to rehearse the stack `name`. The fields after `ref` override its `x-stackd.rehearse`."""

    name: str
    ref: str = ""
    services: tuple[str, ...] = ()
    check: str = ""
    timeout_ns: Duration = Duration(0)


class RehearsalRequest(Message, frozen=True, kw_only=True):
    """Request for the rehearsal `id` of the stack `name`, or for its latest."""

    name: str
    id: str = ""


SKIP_BACKUP = Unary("Control.SkipBackup", StackRequest, Empty, needs=UserRole.DEPLOYER)
PREVIEW_DATA_ROLLBACK = Unary(
    "Control.PreviewDataRollback", RollbackRevisionRequest, DataRollbackPreview, needs=UserRole.VIEWER
)
START_DATA_ROLLBACK = Unary("Control.StartDataRollback", RollbackRevisionRequest, DataRollbackView)
CANCEL_DATA_ROLLBACK = Unary("Control.CancelDataRollback", Empty, DataRollbackView)
DATA_ROLLBACK = Unary("Control.DataRollback", Empty, DataRollbackView, needs=UserRole.VIEWER)
REHEARSE = Unary("Control.Rehearse", RehearseRequest, RehearsalView, needs=UserRole.DEPLOYER)
STOP_REHEARSAL = Unary("Control.StopRehearsal", StackRequest, RehearsalView, needs=UserRole.DEPLOYER)
REHEARSAL = Unary("Control.Rehearsal", RehearsalRequest, RehearsalView, needs=UserRole.VIEWER)

RESTORE_METHODS = methods_in(globals())
