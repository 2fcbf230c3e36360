"""The control service method that reports what has become of one commit."""

from __future__ import annotations

import enum

from stackd.api.control.plans import PLAN_SECONDS
from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class CommitState(enum.StrEnum):
    PENDING = "pending"
    """It needs only time: a poll, an image, or its trial in another source."""
    BLOCKED = "blocked"
    """It waits for a person or a deployment window."""
    ROLLING = "rolling"
    PAUSED = "paused"
    CONVERGED = "converged"
    REFUSED = "refused"
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"
    SUPERSEDED = "superseded"


class CommitResultRequest(Message, frozen=True, kw_only=True):
    """Request for the result of `commit`, which may be abbreviated, in the git source `source`."""

    source: str
    commit: str


class CommitResultView(View, frozen=True, kw_only=True):
    """The state of a commit in one source. If `included_in` is set, the state is that of this descendant, which took its place
    and still has its changes.
    """

    commit: str
    state: CommitState
    message: str
    included_in: str = ""


_NAMED_SOURCE = Scope(lambda request: Targets(sources=(request.source,)))

COMMIT_RESULT = Unary(
    "Control.CommitResult",
    CommitResultRequest,
    CommitResultView,
    needs=UserRole.DEPLOYER,
    scope=_NAMED_SOURCE,
    timeout_seconds=PLAN_SECONDS,
)

COMMIT_METHODS = methods_in(globals())
