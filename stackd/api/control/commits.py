"""The control service methods that sync some stacks of a source, and report what has become of one commit."""

from __future__ import annotations

import enum
from collections.abc import Sequence

from stackd.api.control.plans import PLAN_SECONDS
from stackd.api.control.revisions import CommitBuildView, EndingView, EvidenceView, RemainsView
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import ServiceResultView, View, WarningView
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
    """Request for the result of `commit`, which may be abbreviated, in `source`. `stacks` are judged instead of those that the
    commit changed. Without `commit`, the source's newest one is meant; a client repeats it in `newest`, so that it stays fixed.
    """

    source: str
    commit: str
    stacks: tuple[str, ...] = ()
    newest: str = ""


class SyncStacksRequest(Message, frozen=True, kw_only=True):
    """Request to poll a source now, and to undo the manual changes to only these of its stacks."""

    source: str
    stacks: tuple[str, ...]


class RereadRequest(Message, frozen=True, kw_only=True):
    """Request to deploy a source's `stacks`, or all, as this release reads their files, although nobody has changed these.

    `variables` may take another value in services with data.
    """

    source: str
    stacks: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()


class RemovalView(View, frozen=True, kw_only=True):
    """The `services` that a commit has removed from a stack. With `is_whole`, it has removed the stack."""

    stack: str
    services: tuple[str, ...]
    is_whole: bool = False


def describe_removals(removals: Sequence[RemovalView]) -> str:
    """Name the removed stacks, each with its services, and then the other removed services."""
    parts = []
    for removal in sorted(removals, key=lambda removal: not removal.is_whole):
        services = ", ".join(removal.services)
        if not removal.is_whole:
            parts.append(services)
        elif services:
            parts.append(f"the stack {removal.stack} ({services})")
        else:
            parts.append(f"the stack {removal.stack}")
    return ", ".join(parts)


class CommitResultView(View, frozen=True, kw_only=True):
    """The state of a commit in one source. If `included_in` is set, the state is that of this descendant, which took its place
    and still has its changes.

    - `stacks`: the stacks that decide the state. () means the whole source.
    - `warnings`: those that the commit has brought, such as an unset variable, or a value that a person has rolled back.
    - `services`: their services that have not converged.
    - `evidence`: the tasks that made it fail. `failed_stack` has them, and belongs to `failed_source`, which may be one
      that this source follows.
    """

    commit: str
    state: CommitState
    message: str
    included_in: str = ""
    stacks: tuple[str, ...] | None = None
    services: tuple[str, ...] = ()
    evidence: tuple[EvidenceView, ...] = ()
    warnings: tuple[WarningView, ...] = ()
    failed_stack: str = ""
    failed_source: str = ""
    failed_seconds_ago: float = 0.0
    remains: tuple[RemainsView, ...] = ()
    failed_build: str = ""
    """The services whose build has failed. `evidence` then has the end of its output, and their stack is unchanged."""
    build: CommitBuildView | None = None
    """That build."""
    service_results: tuple[ServiceResultView, ...] = ()
    """The services of a failed or failing commit, unless another deployment has followed it."""
    ending: EndingView | None = None
    """The commit's ending, which includes its revert."""
    removed: tuple[RemovalView, ...] = ()
    fix: str = ""
    """The way in which a correction reaches the source, if the commit has failed or was refused."""


class Retried(Message, frozen=True, kw_only=True):
    """The stacks that are tried again. Those that were rolled back return with their source's next sync."""

    stacks: tuple[str, ...]
    later_commit: str = ""
    """The commit that brings them back, if the source has moved on from the requested one."""


_STACKS_OF_SOURCE = Scope(lambda request: Targets(shared_sources=(request.source,), stacks=request.stacks))

SYNC_STACKS = Unary("Control.SyncStacks", SyncStacksRequest, Empty, needs=UserRole.DEPLOYER, scope=_STACKS_OF_SOURCE)
REREAD = Unary("Control.Reread", RereadRequest, Empty, needs=UserRole.DEPLOYER, timeout_seconds=PLAN_SECONDS)
COMMIT_RESULT = Unary(
    "Control.CommitResult",
    CommitResultRequest,
    CommitResultView,
    needs=UserRole.DEPLOYER,
    scope=_STACKS_OF_SOURCE,
    timeout_seconds=PLAN_SECONDS,
)
RETRY_COMMIT = Unary(
    "Control.RetryCommit",
    CommitResultRequest,
    Retried,
    needs=UserRole.DEPLOYER,
    scope=_STACKS_OF_SOURCE,
    timeout_seconds=PLAN_SECONDS,
)

COMMIT_METHODS = methods_in(globals())
