"""The state of a commit, read from the stacks that it changed. Commit statuses and `sync --commit` both report this.

A message has no countdown, because it is posted to the forge whenever it changes.

A message has no log lines, because a forge has other readers than the cluster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.commits import CommitResultView, CommitState
from stackd.api.views import ServiceResultView
from stackd.base.time import SECOND, Instant
from stackd.base.waiting import (
    APPROVAL,
    LOSS_APPROVAL,
    RESUMPTION,
    WINDOW,
    Awaited,
    awaited_after_rollback,
    describe_wait,
    held_removal_hint,
)
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import release_histories
from stackd.engine.state.sources.approvals import CommitApproval
from stackd.engine.state.sources.progress import progress_of, stacks_of_source, undeployed_stacks
from stackd.engine.state.sources.promotion import promotion_of, revisions_of
from stackd.engine.state.sources.reasons import skips_stacks, sync_error, waiting_removals
from stackd.engine.state.sources.stack_promotion import stack_offer
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import RevisionState, TrialState, Wait, WaitReason
from stackd.engine.state.values.pending_changes import explain_held_removals
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View
from stackd.manager.views.releases.ending import deployments_of_commit, ending_of
from stackd.manager.views.releases.results import carriers_of, changed_stacks, deployment_result, stacks_changed_elsewhere
from stackd.manager.views.releases.revisions import evidence_view
from stackd.manager.views.releases.service_results import has_deferred_failure, releases_in_effect, service_results
from stackd.manager.views.releases.stack_results import CONVERGED, OVERTAKEN, Finding, progress, stack_result, worst_finding
from stackd.manager.views.remedies import fix_of_source
from stackd.manager.views.sources.builds import build_finding
from stackd.manager.views.sources.costs import removals_of
from stackd.manager.views.sources.promotion import promotion_view
from stackd.manager.views.sources.stack_waits import cause_of_wait

UNSUCCESSFUL = (CommitState.REFUSED, CommitState.FAILED, CommitState.ROLLED_BACK)

_NO_FAULT_OF_THE_COMMIT = (
    "source.git.",
    "source.ref.",
    "source.unreadable",
    "source.elsewhere",
    "source.directory.",
    "source.failed",
    "source.suspended",
)

"""The waits that a command ends. Images and promotions arrive by themselves."""

_UNDEPLOYED = Finding(CommitState.PENDING, "waiting to be deployed")


class Focus(NamedTuple):
    """The `stacks` to judge instead of those that a commit changed. With `hides_others`, no message quotes another stack.
    Those in `removed` are meant to be absent. Stacks that a user asks about must work now. With `is_inherited` they are an
    overtaken commit's, and the result of their release stands.
    """

    stacks: frozenset[str] = frozenset()
    hides_others: bool = False
    removed: frozenset[str] = frozenset()
    is_inherited: bool = False


_CHANGED_STACKS = Focus()


def commit_result(view: View, source: Source, commit: str, now: Instant, focus: Focus = _CHANGED_STACKS) -> CommitResultView:
    """Return a commit's state in a source. A commit that the source doesn't know counts as superseded."""
    judged = _Commit(view, source, commit, now, focus)
    found, carrier = judged.final_result()
    results = _service_results(view, source, {commit, carrier}, judged.stacks, found)
    deployments = _deployments(view, source, {commit, carrier}, judged.stacks, found)
    return CommitResultView(
        commit=commit,
        state=found.state,
        message=found.message,
        included_in="" if carrier == commit else carrier,
        stacks=tuple(sorted(judged.stacks)),
        services=found.services,
        evidence=tuple(evidence_view(view, one) for one in found.evidence),
        failed_stack=found.release.stack if found.release is not None else "",
        failed_source=found.release.source if found.release is not None else "",
        failed_build=found.failed_build.services if found.failed_build is not None else "",
        build=found.failed_build,
        failed_seconds_ago=(now - found.ended_at) / SECOND if found.release is not None and found.ended_at else 0.0,
        service_results=results,
        ending=ending_of(view, found.state, deployments, results),
        removed=removals_of(view, source.name, carrier) if found.state is not CommitState.ROLLED_BACK else (),
        fix=fix_of_source(view, source).text if found.state in UNSUCCESSFUL else "",
    )


def stack_findings(view: View, source: Source, result: CommitResultView, now: Instant, focus: Focus) -> dict[str, Finding]:
    """Return the state of each stack that decides a commit's `result`."""
    stacks = result.stacks or ()
    if result.state is CommitState.CONVERGED:
        return dict.fromkeys(stacks, CONVERGED)
    status = view.source_statuses.get(source.name)
    deferred = status.deferred if status is not None else ()
    refused = {stack for changes in deferred if changes.commit == result.commit for stack in changes.refused}
    findings = {}
    for stack in stacks:
        alone = focus._replace(stacks=frozenset({stack}), is_inherited=True)
        found, _ = _Commit(view, source, result.commit, now, alone).final_result()
        if found.state is CommitState.SUPERSEDED and stack in refused:
            found = Finding(CommitState.REFUSED, "it was skipped for an error, and a newer commit has taken its place")
        findings[stack] = found
    return findings


def _deployments(view: View, source: Source, commits: set[str], stacks: frozenset[str], found: Finding) -> list[Revision]:
    """Return the revisions whose revert belongs to the ending of a failed commit, oldest first."""
    if found.state not in (CommitState.FAILED, CommitState.ROLLED_BACK):
        return []
    revisions = {row for commit in commits for row in deployments_of_commit(view, source.name, commit, stacks)}
    if found.release is not None and (failed := view.revisions.get(found.release.revision)) is not None:
        revisions.add(failed)  # it may belong to the source that this one follows
    return sorted(revisions, key=lambda revision: (revision.created_at, revision.id))


def _service_results(
    view: View, source: Source, commits: set[str], stacks: frozenset[str], found: Finding
) -> tuple[ServiceResultView, ...]:
    """Return the services of a failed or failing commit, in the stacks that no later deployment has taken over."""
    if found.state not in (CommitState.FAILED, CommitState.ROLLED_BACK, CommitState.ROLLING, CommitState.PAUSED):
        return ()
    if found.release is not None:
        stacks |= {found.release.stack}
    in_effect = (release for release in releases_in_effect(view, sorted(stacks)) if release.source == source.name)
    releases = [release for release in in_effect if release.label in commits or release == found.release]
    if found.state in UNSUCCESSFUL or any(has_deferred_failure(view, release) for release in releases):
        return tuple(service_results(view, releases))
    return ()


def source_chain(view: View, source: Source) -> list[Source]:
    """Return a source and those that it takes its commits from. The last one follows a branch."""
    upstream = view.sources.get(source.after)
    return [source, *source_chain(view, upstream)] if upstream is not None else [source]


def current_commits(view: View, source: Source) -> tuple[str, ...]:
    """Return the commit that a source runs, and then those that are on their way to it."""
    commits = []
    for one in source_chain(view, source):
        commits += [row.label for row in revisions_of(view, one.name)[-1:]]
        commits += [status.seen] if (status := view.source_statuses.get(one.name)) is not None and status.seen else []
    return tuple(dict.fromkeys(commits))


def newest_commit(view: View, source: Source) -> str:
    """Return the last commit that was seen on the branch from which a source gets its commits, or ""."""
    status = view.source_statuses.get(source_chain(view, source)[-1].name)
    return status.seen if status is not None else ""


def is_refusal(code: str) -> bool:
    """Return True if a source's error is the fault of its commit, unlike a failed fetch."""
    return not code.startswith(_NO_FAULT_OF_THE_COMMIT)


def error_for_stacks(view: View, error: str, stacks: Iterable[str]) -> str:
    """Return a source's error if it is in the file of one of `stacks`. Any other may quote what their user must not see."""
    files = tuple(f"{row.owner.file}:" for row in map(view.stacks.get, stacks) if row is not None)
    return error if error.startswith(files) else "the commit was refused; `stackd validate --git` or an admin can tell why"


class _Commit:
    """One commit in one source. `stacks` decide its state, or the whole source if there are none."""

    def __init__(self, view: View, source: Source, commit: str, now: Instant, focus: Focus) -> None:
        self._view, self._source, self._commit, self._now, self._focus = view, source, commit, now, focus
        self._history = [row for row in revisions_of(view, source.name) if row.kind.moves_source]
        self._status = view.source_statuses.get(source.name)
        self._polled = self._status if self._status is not None and self._status.seen == commit else None
        self.stacks = focus.stacks or frozenset(changed_stacks(view, source, commit))
        self._may_be_unchanged = bool(focus.stacks)
        if not self.stacks:
            self.stacks = frozenset(stacks_changed_elsewhere(view, source, commit))
            self._may_be_unchanged = bool(self.stacks)
        self._independent = {stack for row in self._history if row.label == commit for stack in row.independent}

    def result(self) -> Finding:
        found = self._find()
        if found.state is CommitState.PENDING and self._source.suspension is not None:
            return Finding(CommitState.BLOCKED, RESUMPTION.describe("the commit", self._source.name))
        return found

    def final_result(self) -> tuple[Finding, str]:
        """Return the result, and the commit that has it: this one, or a later one that has taken over its waiting changes."""
        found = self.result()
        if found.state is not CommitState.SUPERSEDED or not (carried := self._carried_results()):
            return found, self._commit
        found = worst_finding(carried)
        return found, carried[found]

    def _carried_results(self) -> dict[Finding, str]:
        """Return the results of `stacks`, each with the commit that has taken over its waiting change, or else this one."""
        carriers = carriers_of(self._view, self._source.name, self._commit)
        if self.stacks.isdisjoint(carriers):
            return {}
        parts: defaultdict[str, set[str]] = defaultdict(set)
        for stack in sorted(self.stacks):
            parts[carriers.get(stack, self._commit)].add(stack)
        is_inherited = self._focus.is_inherited or not self._focus.stacks
        results = {}
        for carrier, stacks in parts.items():
            # A carrier lacks a stack only if the change was its removal.
            focus = self._focus._replace(stacks=frozenset(stacks), removed=frozenset(carriers), is_inherited=is_inherited)
            results[_Commit(self._view, self._source, carrier, self._now, focus).result()] = carrier
        return results

    def _find(self) -> Finding:
        own = [row for row in self._history if row.label == self._commit]
        if not own:
            return self._undeployed()
        deployed = next((row for row in reversed(own) if not row.kind.is_rollback), own[-1])
        if self.stacks:
            return self._of_stacks(deployed)
        return self._of_source(deployed, own[-1])

    def _of_source(self, deployed: Revision, latest: Revision) -> Finding:
        """Return the result of a commit that changed no stack. `latest` may be a rollback that has returned to it."""
        if rolled_back := self._rolled_back(latest):
            return rolled_back
        found = deployment_result(self._view, latest)
        if found.state is CommitState.CONVERGED and deployed.held:
            found = deployment_result(self._view, deployed)
        found = self._rollback_of_stack(deployed) or found
        if found.state is CommitState.ROLLING:
            return progress(self._view, self.stacks or latest.stacks)
        if found.state is CommitState.CONVERGED:
            return self._deferred(latest) or found
        return found

    def _rollback_of_stack(self, own: Revision) -> Finding | None:
        """Return the result of a stack that was rolled back while this commit was the source's newest."""
        rollbacks = takewhile(lambda row: row.kind is not RevisionKind.DEPLOYMENT, self._later(own))
        stacks = sorted({name for row in rollbacks for name in row.changed or () if self._concerns(name)})
        for name, history in release_histories(self._view, stacks).items():
            found = stack_result(self._view, name, history, own, as_it_runs=False)
            if found.state is CommitState.ROLLED_BACK:
                return found
        return None

    def _of_stacks(self, own: Revision) -> Finding:
        """Combine the results of `stacks`, as the revision `own` has deployed them."""
        deployed = self.stacks.intersection(own.stacks).difference(own.left, self._undeployed_stacks())
        histories = release_histories(self._view, sorted(deployed))
        found = {name: self._of_stack(name, history, own) for name, history in histories.items()}
        rolling = [name for name, one in found.items() if one.state in (CommitState.ROLLING, CommitState.PAUSED)]
        results = [progress(self._view, deployed)] if rolling else []
        results += found.values()
        if len(deployed) < len(self.stacks):
            results.append(self._deferred(own) or self._of_absent(self.stacks - deployed, own))
        return worst_finding(results)

    def _of_stack(self, name: str, history: list[Release], own: Revision) -> Finding:
        is_released = any(one.label == self._commit for one in history)
        is_asked = bool(self._focus.stacks) and not self._focus.is_inherited
        # A stack that has worked can still crash before the others are done, and then fails the deployment.
        failed = self._view.service_named(own.cause.service) if own.cause is not None else None
        is_in_doubt = own.state is RevisionState.ROLLING or (failed is not None and failed.stack == name)
        found = stack_result(self._view, name, history, own, as_it_runs=is_asked or is_in_doubt or not is_released)
        if found.state is CommitState.PAUSED and own.state is RevisionState.CONVERGED and not is_asked:
            return CONVERGED  # a stopped service that the commit didn't change doesn't count
        if name not in self._view.stacks and any(
            row.kind.is_rollback and name in (row.changed or ()) for row in self._later(own)
        ):
            cause = f": {found.message}" if found.state in UNSUCCESSFUL else ""
            return found._replace(state=CommitState.ROLLED_BACK, message=f"a rollback has removed {name}{cause}", services=())
        return found

    def _of_absent(self, stacks: frozenset[str], own: Revision) -> Finding:
        """Return the result of stacks that the commit lacks, which is a success only if it has removed them."""
        if unknown := stacks - changed_stacks(self._view, self._source, self._commit) - {*own.left, *self._focus.removed}:
            return Finding(CommitState.REFUSED, f'the commit has no stack "{min(unknown)}"')
        restored = stacks & {name for row in self._later(own) if row.kind.is_rollback for name in row.changed or ()}
        return Finding(CommitState.ROLLED_BACK, f"a rollback has restored {min(restored)}") if restored else CONVERGED

    def _later(self, own: Revision) -> list[Revision]:
        return [row for row in revisions_of(self._view, self._source.name) if row.created_at > own.created_at]

    def _rolled_back(self, own: Revision) -> Finding | None:
        """Return the result of a revision after which the whole source went back to a commit from before it."""
        later = self._history[self._history.index(own) + 1 :]
        newer = {row.label for row in later if not row.kind.is_rollback}
        back = next((row for row in later if row.kind.is_rollback and row.label not in newer), None)
        if back is None:
            return None
        cause = f": {own.message}" if own.state in FAILURES else ""
        return Finding(CommitState.ROLLED_BACK, f"rolled back to {back.label[:8]}{cause}", own.evidence)

    def _concerns(self, stack: str) -> bool:
        if self.stacks:
            return stack in self.stacks
        return stack not in self._independent

    def _undeployed_stacks(self) -> Iterable[str]:
        return undeployed_stacks(self._polled) if self._polled is not None else ()

    def _deferred(self, own: Revision) -> Finding | None:
        """Return the state of the part of the commit that its revision has left out, if that concerns `stacks`."""
        polled, is_left = self._polled, any(map(self._concerns, own.left))
        if polled is None:
            is_unreported = own is self._history[-1] and (self._status is None or self._status.at <= own.created_at)
            return (_UNDEPLOYED if is_unreported else OVERTAKEN) if is_left else None
        if (skips_stacks(polled) or (is_left and not polled.waits)) and (refused := self._refusal(polled)):
            return refused
        return self._held_back(polled) if is_left or polled.waits or waiting_removals(polled) else None

    def _undeployed(self) -> Finding:
        """Return the state of a commit that has no revision."""
        if (polled := self._polled) is not None:
            if found := self._refusal(polled) or self._held_back(polled):
                return found
            revisions = revisions_of(self._view, self._source.name)
            waits_for_others = self._may_be_unchanged and revisions and polled.waits  # so it changes none of these
            return self._of_stacks(replace(revisions[-1], left=())) if waits_for_others else _UNDEPLOYED
        if error := next(
            (one.error for one in (self._status.passed if self._status else ()) if one.commit == self._commit), ""
        ):
            return self._refused(error)
        upstream = self._view.sources.get(self._source.after)
        return OVERTAKEN if upstream is None else self._unpromoted(upstream)

    def _refusal(self, polled: SourceStatus) -> Finding | None:
        if skips_stacks(polled) and (self.stacks or self._independent):
            skipped = next((one for one in polled.skipped if one.stack and self._concerns(one.stack)), None)
            if skipped is None:
                return None
            message = f"skipped stack {skipped.stack}: {skipped.reason}"
            return Finding(CommitState.REFUSED, "; ".join(filter(None, (message, self._removal_behind_refusal(polled)))))
        error = sync_error(polled)
        return self._refused(error.message) if error.message and is_refusal(error.code) else None

    def _removal_behind_refusal(self, polled: SourceStatus) -> str:
        """Say which removals of `stacks` wait for a skipped new stack, or return ""."""
        removed = list(filter(self._concerns, waiting_removals(polled)))
        reason = explain_held_removals(progress_of(polled).refused_stacks or (), removed)
        if not reason or self._focus.hides_others:
            return ""
        return f"the removal of {', '.join(removed)} is waiting: {reason}; {held_removal_hint(self._source.name)}"

    def _refused(self, error: str) -> Finding:
        return Finding(
            CommitState.REFUSED, error_for_stacks(self._view, error, self.stacks) if self._focus.hides_others else error
        )

    def _held_back(self, polled: SourceStatus) -> Finding | None:
        """Return what the newest commit, or a part of it, waits for. An approval counts before the next poll has seen it."""
        source = self._source
        approval = CommitApproval(self._view, source, polled.seen)
        if source.hold is not None and source.hold.commit == polled.seen:
            awaited = awaited_after_rollback(is_automatic=source.hold.is_automatic)
            return Finding(CommitState.BLOCKED, awaited.describe("the source", source.name))
        own = [one for one in polled.waits if self._concerns(one.stack) or not one.definition]
        if trials := [one for one in own if one.trial not in (None, TrialState.HOTFIX, TrialState.LINKED)]:
            return self._on_trial(trials)
        if building := build_finding(self._view, source, own):
            return building
        if ordered := [wait for wait in own if wait.other]:
            return self._behind_stacks(polled, ordered, [wait for wait in own if not wait.other], approval)
        return self._at_gates(polled, own, approval)

    def _behind_stacks(
        self, polled: SourceStatus, waits: Sequence[Wait], others: Sequence[Wait], approval: CommitApproval
    ) -> Finding:
        """Return the state of stacks that wait for others. The commit fails at once if one of those needs a fix."""
        findings = list(filter(None, [self._at_gates(polled, others, approval)]))
        for wait in waits:
            cause = cause_of_wait(self._view, self._source, polled, wait)
            state = cause.state
            gate = cause.gate
            if gate is not None and gate.trial is TrialState.FAILED:
                state = CommitState.FAILED
            elif gate is not None and (building := build_finding(self._view, self._source, [gate])) is not None:
                state = building.state
            message = f"{wait.stack} is waiting for another stack"
            if not self._focus.hides_others:
                message = f"{wait.describe()}; {cause.describe(with_detail=state in UNSUCCESSFUL)}"
            if gate is not None and (awaited := _awaited_from_user(gate)) is not None:
                message += f"; {awaited.hint(self._source.name)}"
            findings.append(Finding(state, message))
        return worst_finding(findings)

    def _at_gates(self, polled: SourceStatus, own: Sequence[Wait], approval: CommitApproval) -> Finding | None:
        source = self._source
        if waits := [one for one in own if not (approval.for_stack(one.stack) and one.reason is WaitReason.APPROVAL)]:
            state = CommitState.PENDING if any(one.reason is WaitReason.IMAGE for one in waits) else CommitState.BLOCKED
            hints = (awaited.hint(source.name) for awaited in filter(None, map(_awaited_from_user, waits)))
            return Finding(state, "; ".join(dict.fromkeys((*map(self._describe_wait, waits), *hints))))
        if own:
            return Finding(CommitState.PENDING, "approved")
        if removed := list(filter(self._concerns, waiting_removals(polled))):
            unapproved = LOSS_APPROVAL.describe(f"the removal of {', '.join(removed)}", source.name)
            return Finding(CommitState.BLOCKED, self._removal_behind_refusal(polled) or unapproved)
        return None

    def _on_trial(self, waits: list[Wait]) -> Finding:
        """Return the state of stacks that have yet to pass the source before this one, with `promote: stack`."""
        has_failed, upstream = any(one.trial is TrialState.FAILED for one in waits), self._view.sources.get(self._source.after)
        there = self._on_upstream(upstream, (one.stack for one in waits)) if upstream is not None else None
        return there or Finding(
            CommitState.FAILED if has_failed else CommitState.PENDING, "; ".join(map(self._describe_wait, waits))
        )

    def _describe_wait(self, wait: Wait) -> str:
        if self._focus.hides_others and wait.stack and wait.stack not in self.stacks:
            return "the commit is waiting for another stack"
        if self._focus.hides_others and wait.trial is not None:  # the reason may quote a linked stack
            return describe_wait(wait.stack, WaitReason.PROMOTION, wait.trial)
        return wait.describe()

    def _unpromoted(self, upstream: Source) -> Finding:
        promotion = promotion_of(self._view, self._source, self._now)
        if promotion.commit == self._commit:
            if stack_offer(self._view, self._source) is not None:  # it is offered before any of its stacks has passed
                return Finding(CommitState.PENDING, f"waiting for {upstream.name}")
            return Finding(CommitState.PENDING, f"has passed {upstream.name}")
        if found := self._on_upstream(upstream, self._focus.stacks):
            return found
        trial = promotion_view(self._view, self._source, self._now)
        if trial is None or trial.commit != self._commit:
            return OVERTAKEN
        if trial.until:
            return Finding(CommitState.PENDING, f"waiting for {upstream.name} to stay healthy until {trial.until}")
        if trial.state == "failed":  # in a stack that the commit didn't change, but every stack must pass
            why = "another stack has failed there" if self._focus.hides_others else trial.message
            return Finding(CommitState.FAILED, f"not promoted from {upstream.name}: {why}")
        return Finding(CommitState.PENDING, f"waiting for {upstream.name}" if self._focus.hides_others else trial.message)

    def _on_upstream(self, upstream: Source, stacks: Iterable[str]) -> Finding | None:
        """Return what keeps the commit in the source before this one, unless it has converged or was superseded there."""
        names = (name.removesuffix(self._source.suffix) + upstream.suffix for name in stacks)
        twins = frozenset(names) & stacks_of_source(self._view, upstream.name)
        there = _Commit(self._view, upstream, self._commit, self._now, self._focus._replace(stacks=twins)).result()
        if there.state in (CommitState.CONVERGED, CommitState.SUPERSEDED):
            return None
        if self._focus.hides_others and not twins:
            there = Finding(there.state, there.state.replace("_", " "))
        if there.state in UNSUCCESSFUL:
            return there._replace(message=f"not promoted from {upstream.name}: {there.message}")
        state = CommitState.BLOCKED if there.state in (CommitState.BLOCKED, CommitState.PAUSED) else CommitState.PENDING
        return there._replace(state=state, message=f"waiting for {upstream.name}: {there.message}")


def _awaited_from_user(wait: Wait) -> Awaited | None:
    if wait.reason is WaitReason.APPROVAL:
        return APPROVAL
    return WINDOW if wait.reason is WaitReason.WINDOW else None
