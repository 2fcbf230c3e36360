"""The views of the gates at which a source's changes wait, with what the cluster knows about each now."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.views import WaitView, rfc3339
from stackd.engine.admit.commands.sources.lifecycle import UNAPPROVED, deferral_code
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import BuildState
from stackd.engine.state.sources.approvals import CommitApproval
from stackd.engine.state.sources.reasons import has_own_error
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Wait, WaitReason
from stackd.engine.state.view import View
from stackd.manager.images.builder_choice import choose_builder
from stackd.manager.views.sources.stack_waits import cause_of_wait


def wait_views(view: View, source: Source) -> tuple[WaitView, ...]:
    status = view.source_statuses.get(source.name)
    if status is None or source.suspension:
        return ()
    return tuple(wait_view(view, source, status, wait) for wait in status.waits)


def commit_to_approve(view: View, source: Source, status: SourceStatus | None) -> str:
    """Return the ID of the git repository's latest commit if it, or its changes to some stacks, still needs a user's approval.
    Otherwise return "". A commit that was refused cannot be approved.
    """
    if status is None or not status.seen or any(one.commit == status.seen and one.error for one in status.passed):
        return ""
    approval = CommitApproval(view, source, status.seen)
    waits = any(wait.reason is WaitReason.APPROVAL and not approval.for_stack(wait.stack) for wait in status.waits)
    return status.seen if deferral_code(source, status.seen) == UNAPPROVED or waits else ""


def wait_view(view: View, source: Source, status: SourceStatus, wait: Wait) -> WaitView:
    build = view.builds.get(wait.build)
    if build is not None and build.is_bypassed:  # the wait goes on until a poll replaces it
        build = replace(build, state=BuildState.WANTED)
    obstacle = ""
    if build is not None and build.state is BuildState.WANTED:
        obstacle = choose_builder(view, source, build).obstacle
    cause = cause_of_wait(view, source, status, wait) if wait.other else None
    is_polled = not has_own_error(status)
    return WaitView(
        stack=wait.stack,
        reason=wait.reason.value,
        since=rfc3339(wait.since),
        until=rfc3339(wait.until),
        image=wait.image,
        trial=wait.trial or "",
        message=wait.why,
        build=wait.build,
        build_state=build.state.value if build is not None else "",
        obstacle=obstacle,
        cause=cause.describe(with_detail=False) if cause is not None else "",
        is_underway=cause is not None and cause.is_underway and is_polled,
        other=wait.other,
    )
