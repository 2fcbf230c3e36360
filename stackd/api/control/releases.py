"""The API for the releases of one stack: list them, and roll back to one."""

from __future__ import annotations

from stackd.api.control.restores import DataRollbackPreview, DataRollbackView
from stackd.api.control.revisions import RevisionView, RollbackPreview, RollbackRevisionResponse
from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.engine.state.values import UserRole


class StackReleaseView(RevisionView, frozen=True, kw_only=True):
    """A release of a stack: the part of the revision `id` that concerns it, with the result of that stack alone.

    - `images`: the image of each service, by its key in the stack file.
    - `restores`: for a rollback, the number of the release to which it returned.
    - `stayed`: the keys of the services that have a later version than that release.
    - `is_held`: it was rolled back, and its source still has it.
    - `is_last_working`: it is the stack's newest release that has worked, and that nobody has rolled back.
    - `is_retry`: it has failed or was rolled back, so deploying it again is a retry.
    """

    number: int
    images: dict[str, str]
    is_current: bool
    is_held: bool = False
    restores: int = 0
    stayed: tuple[str, ...] = ()
    is_last_working: bool = False
    is_retry: bool = False


class ReleasesRequest(Message, frozen=True, kw_only=True):
    stack: str
    masked: bool = False
    """Hides the private values in excerpts of logs, for the dashboard."""


class ReleaseList(Message, frozen=True, kw_only=True):
    """The releases of a stack, newest first."""

    items: tuple[StackReleaseView, ...]


class RollbackStackRequest(Message, frozen=True, kw_only=True):
    """Request to return one stack to the release `to`: a number, a commit or its prefix, or "" for the last one that worked.
    If `latest` is set, the request is refused unless a preview would still return it.
    """

    stack: str
    to: str = ""
    latest: str = ""


_OF_STACK = Scope(lambda request: Targets(stacks=(request.stack,)))

RELEASES = Unary("Control.Releases", ReleasesRequest, ReleaseList, needs=UserRole.VIEWER, scope=_OF_STACK)
PREVIEW_STACK_ROLLBACK = Unary(
    "Control.PreviewStackRollback", RollbackStackRequest, RollbackPreview, needs=UserRole.VIEWER, scope=_OF_STACK
)
ROLLBACK_STACK = Unary(
    "Control.RollbackStack", RollbackStackRequest, RollbackRevisionResponse, needs=UserRole.DEPLOYER, scope=_OF_STACK
)
PREVIEW_STACK_DATA_ROLLBACK = Unary(
    "Control.PreviewStackDataRollback", RollbackStackRequest, DataRollbackPreview, needs=UserRole.VIEWER
)
START_STACK_DATA_ROLLBACK = Unary("Control.StartStackDataRollback", RollbackStackRequest, DataRollbackView)

RELEASE_METHODS = methods_in(globals())
