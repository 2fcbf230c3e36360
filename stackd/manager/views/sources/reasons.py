"""Lists all the reasons why a source's changes are waiting, in one form (design/sources).

A choice's command ends the reason that offers it. Reasons are listed in the order in which a change meets them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from stackd.api.views import ChoiceView, ReasonView, WaitView, rfc3339
from stackd.base.formatting import describe_principal
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import Instant
from stackd.base.waiting import (
    APPROVAL,
    CORRECTION,
    LOSS_APPROVAL,
    RESUMPTION,
    WINDOW,
    Awaited,
    skip_window_purpose,
    sync_retry_command,
)
from stackd.engine.admit.commands.sources.lifecycle import HELD, UNAPPROVED, UNPROMOTED
from stackd.engine.state.model import Source
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.releases.holds import hold_of, holds_of, pauses_as_a_whole
from stackd.engine.state.releases.stack_needs import is_settled
from stackd.engine.state.sources.approvals import CommitApproval
from stackd.engine.state.sources.progress import progress_of, undeployed_stacks
from stackd.engine.state.sources.reasons import has_own_error, removal_reasons_of, skipped_files_of
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Reason, SkippedFile, TrialState, Wait, WaitReason
from stackd.engine.state.values.pending_changes import WHOLE_COMMIT
from stackd.engine.state.view import View
from stackd.manager.views.hints import retry_command
from stackd.manager.views.sources.promotion import promotion_view
from stackd.manager.views.sources.waits import commit_to_approve, wait_view


def source_reasons(view: View, source: Source, now: Instant) -> tuple[ReasonView, ...]:
    """Return the reasons of a source as a whole, followed by those of its stacks."""
    reasons = _Reasons(view, source)
    of_stacks = sorted(reasons.of_stacks(bool), key=lambda reason: reason.stack)
    return (*reasons.of_source(now), *of_stacks)


def stack_reasons(view: View, source_name: str, stack: str) -> tuple[ReasonView, ...]:
    """Return a stack's own reasons, without those of its whole source."""
    if (source := view.sources.get(source_name)) is None:
        return ()
    return tuple(_Reasons(view, source).of_stacks(lambda name: name == stack))


def stacks_with_reasons(view: View) -> set[str]:
    """Return the stacks of all sources that have reasons of their own."""
    return {reason.stack for source in view.sources.values() for reason in _Reasons(view, source).of_stacks(bool)}


class _Reasons:
    def __init__(self, view: View, source: Source) -> None:
        self._view = view
        self._source = source
        self._status = view.source_statuses.get(source.name) or SourceStatus(name=source.name, at=view.now)
        self._reason = partial(ReasonView, source=source.name, commit=self._status.seen)

    def of_source(self, now: Instant) -> Iterator[ReasonView]:
        source = self._source
        status = self._status
        reason = partial(self._reason, stack=WHOLE_COMMIT, needs_user=True)
        if (suspension := source.suspension) is not None:
            yield reason(
                kind="suspension",
                code="source.suspended",
                message=suspension.describe(source.name),
                choices=(self._choice("resume", RESUMPTION),),
                since=rfc3339(suspension.at),
                until=rfc3339(suspension.until),
                needs_user=not suspension.until,
            )
        elif has_own_error(status):
            yield reason(kind="error", code=status.error_code, message=status.error)
        if source.hold is not None and pauses_as_a_whole(source):
            yield reason(
                kind="rollback",
                code=HELD,
                commit=source.hold.commit,
                message=f"commit {source.hold.commit[:COMMIT_DIGITS]} was rolled back",
                choices=(ChoiceView(text="push a change"), self._choice("retry", CORRECTION)),
                since=rfc3339(source.hold.at),
            )
        if (promotion := promotion_view(self._view, source, now)) is not None:
            yield reason(
                kind="promotion",
                code=UNPROMOTED,
                commit=promotion.commit,
                subject=promotion.after,
                message=f"the commit {promotion.message}",
                choices=(self._choice("approve-now", WINDOW),) if promotion.state == "healthy" else (),
                until=promotion.until,
                needs_user=promotion.state == "failed",
            )
        waits = [wait for wait in status.waits if not wait.stack]
        is_at_approval = any(wait.reason is WaitReason.APPROVAL for wait in status.waits)
        if not is_at_approval and commit_to_approve(self._view, source, status):  # no poll has got as far as that gate
            waits.insert(0, Wait(stack=WHOLE_COMMIT, reason=WaitReason.APPROVAL))
        yield from self._at_gates(waits)

    def of_stacks(self, is_meant: Callable[[str], bool]) -> Iterator[ReasonView]:
        status = self._status
        for file in skipped_files_of(status):
            if is_meant(file.stack):
                yield from self._of_skipped(file)
        yield from (self._rollback(hold) for hold in holds_of(self._view, self._source) if is_meant(hold.stack))
        yield from (self._removal(reason) for reason in removal_reasons_of(status) if is_meant(reason.subject))
        yield from self._at_gates([wait for wait in status.waits if is_meant(wait.stack)])
        of_skipped = (gate for file in status.skipped for gate in file.later_gates)
        later = [wait for wait in (*of_skipped, *progress_of(status).later_waits()) if is_meant(wait.stack)]
        yield from self._at_gates(list(filter(self._is_still_closed, later)), is_next=True)

    def _is_still_closed(self, later: Wait) -> bool:
        """Return False if a later gate has opened. No poll notices that while an earlier one is closed."""
        if later.other:
            is_behind = later.other in undeployed_stacks(self._status) or hold_of(self._view, self._source, later.other)
            return bool(is_behind) or not is_settled(self._view, later.other)
        return not 0 < later.until <= self._view.now

    def _of_skipped(self, file: SkippedFile) -> Iterator[ReasonView]:
        for reason in file.reasons:
            yield self._reason(
                kind="data" if reason.code.startswith("volume.") else "error",
                code=reason.code,
                stack=file.stack,
                subject=reason.subject,
                place=reason.place or file.path,
                message=reason.message,
                choices=tuple(ChoiceView(text=choice) for choice in reason.choices),
                needs_user=True,
            )

    def _rollback(self, hold: StackHold) -> ReasonView:
        cause = "after a failure" if hold.is_automatic else f"by {describe_principal(str(hold.principal))}"
        command = retry_command(self._source.name, hold)
        if hold.definition:
            message = f"{hold.stack} was rolled back {cause}"
            again = _run("retry", sync_retry_command(self._source.name, hold.stack), "deploy the rolled back version again")
        else:
            message = f"the removal of {hold.stack} was rolled back {cause}"
            again = _run("", command, "remove it")
        return self._reason(
            kind="rollback",
            code=HELD,
            stack=hold.stack,
            commit=hold.commit,
            message=message,
            choices=(ChoiceView(text="change the stack"), again),
            since=rfc3339(hold.at),
            needs_user=True,
        )

    def _removal(self, reason: Reason) -> ReasonView:
        edits = (ChoiceView(text=choice) for choice in reason.choices)
        return self._reason(
            kind="removal",
            code=reason.code,
            stack=reason.subject,
            message=reason.message,
            choices=(*edits, self._choice("approve-prune", LOSS_APPROVAL)),
            needs_user=True,
        )

    def _at_gates(self, waits: list[Wait], *, is_next: bool = False) -> Iterator[ReasonView]:
        for wait in waits:
            if wait.reason is WaitReason.APPROVAL and self._is_approved(wait):
                continue
            shown = wait_view(self._view, self._source, self._status, wait)
            has_failed = shown.build_state == "failed" or wait.trial in (TrialState.FAILED, TrialState.HOTFIX)
            code = {
                WaitReason.PROMOTION: UNPROMOTED,
                WaitReason.BUILD: "source.waits.build",
                WaitReason.APPROVAL: UNAPPROVED,
                WaitReason.WINDOW: "source.waits.window",
                WaitReason.IMAGE: "source.waits.image",
                WaitReason.STACK: "source.waits.needs",
            }[wait.reason]
            yield self._reason(
                kind="needs" if wait.reason is WaitReason.STACK else wait.reason.value,
                code=code,
                stack=wait.stack,
                subject=wait.other or (wait.why if wait.build else wait.image),
                message=wait.describe() + _detail(shown),
                choices=tuple(self._ways_through(wait, shown, is_next=is_next)),
                since=shown.since,
                until=shown.until,
                needs_user=has_failed or wait.reason is WaitReason.APPROVAL,
                is_next=is_next,
            )

    def _is_approved(self, wait: Wait) -> bool:
        """Return True if an approval has arrived that the next poll will act on."""
        return CommitApproval(self._view, self._source, self._status.seen).for_stack(wait.stack) is not None

    def _ways_through(self, wait: Wait, shown: WaitView, *, is_next: bool) -> Iterator[ChoiceView]:
        """Yield the choices at a gate. One that isn't reached has none, as its command would also open the earlier gates."""
        if is_next:
            return
        name = self._source.name
        approve = f"stackd approve {name} --stack {wait.stack}"
        hasten = f"stackd approve {name} --now --stack {wait.stack}"
        match wait.reason:
            case WaitReason.APPROVAL:
                yield self._choice("approve", APPROVAL)
            case WaitReason.WINDOW:
                yield _run("approve-stack-now", hasten, skip_window_purpose(self._needed_by(wait.stack)))
            case WaitReason.IMAGE:
                yield ChoiceView(text="check the tag, or push the image")
                yield _run("approve-stack-now", hasten, "deploy it if the nodes have the image")
            case WaitReason.STACK if not shown.is_underway:
                yield _run("approve-stack-now", hasten, "let it go first")
            case WaitReason.PROMOTION if wait.trial is TrialState.HEALTHY and wait.until:
                yield _run("approve-stack-now", hasten, WINDOW.purpose)
            case WaitReason.PROMOTION if wait.trial is TrialState.HOTFIX:
                yield _run("approve-stack", approve, f"replace the hotfix, once {self._source.after} runs it too")
            case WaitReason.BUILD if shown.build_state == "failed" and self._source.has_builder:
                yield ChoiceView(text="push a fix")
                yield _run("retry", sync_retry_command(name, wait.stack), "build it again")
            case WaitReason.BUILD if not self._source.has_builder:
                yield _run("", f"stackd sync {name} --build", "build it")

    def _needed_by(self, stack: str) -> list[str]:
        """Return the stacks that a change will wait for after its present gate."""
        later = (wait for wait in progress_of(self._status).later_waits() if wait.stack == stack and wait.other)
        return [wait.other for wait in later if self._is_still_closed(wait)]

    def _choice(self, action: str, awaited: Awaited) -> ChoiceView:
        return _run(action, f"stackd {awaited.command.format(self._source.name)}", awaited.purpose)


def _run(action: str, command: str, purpose: str) -> ChoiceView:
    return ChoiceView(text=f"run `{command}` to {purpose}", action=action, command=command)


def _detail(wait: WaitView) -> str:
    """Return what follows "is waiting for ..." in a reason's message."""
    if wait.cause:
        return f": {wait.cause}"
    if wait.build_state == "failed":
        return ", which has failed"
    if wait.reason == WaitReason.WINDOW:
        return f", which opens at {wait.until}" if wait.until else ", which never opens"
    return f": {wait.obstacle}" if wait.obstacle else ""
