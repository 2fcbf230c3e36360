"""Turns what one poll has found into the report that updates its source's status. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from stackd.base.errors import Problem, Refused, SpecErrors, StackdError
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.waiting import CHECK_DATA, ORPHANED
from stackd.engine.admit.commands.sources.lifecycle import DEFERRAL_CODES, WAITING
from stackd.engine.admit.inputs import Applied, Rejected, Reply, ReportSource
from stackd.engine.state.sources.progress import refused_stacks_of
from stackd.engine.state.sources.reasons import removal_reasons_of, skipped_files_of
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import SkippedCommit, SkippedFile
from stackd.engine.state.values.pending_changes import NewNeeds, SyncProgress, removal_reasons
from stackd.gitops.git.mirror import Commit
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.broken_stacks import skipped_error
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.sources.deciding.decision import Decision, PreparedDeployment, progress_after
from stackd.manager.sources.deciding.renamed_stacks import with_rename_hints
from stackd.manager.sources.new_warnings import with_new_warnings
from stackd.manager.sources.reports import (
    MAX_WARNINGS,
    format_error,
    format_warnings,
    notification_targets,
    refusal_error,
    skipped_files,
)
from stackd.manager.sources.upgrade.baseline import Baseline

_NON_COMMIT_ERRORS = ("source.suspended", "source.not_found", "source.changing")
"""Codes of the refusals that are due to the source, and don't count against its commit."""


@dataclass
class PollResult:
    """The outcome of each step of a poll. The steps after a `failure` have none.

    `overtaken` has the commits that were pushed since the last poll, apart from the newest.
    """

    source: str
    snapshot: SourceSnapshot | None = None
    baseline: Baseline | None = None
    decision: Decision | None = None
    reply: Reply | None = None
    stale_files: Sequence[Problem] = ()
    overtaken: Sequence[Commit] = ()
    new_needs: tuple[NewNeeds, ...] = ()
    failure: StackdError | None = None

    @property
    def is_refused(self) -> bool:
        return isinstance(self.reply, Rejected) and self.reply.code not in DEFERRAL_CODES

    @property
    def deployed_as_read(self) -> set[str]:
        """Return the stacks that the poll has given the definition which this release reads from their files."""
        if not isinstance(self.reply, Applied) or self.decision is None:
            return set()
        deployment = self.decision.outcome
        assert isinstance(deployment, PreparedDeployment)
        commit = self.decision.selection.commit
        return set(commit.snapshot.stack_names()).difference(commit.unchanged, deployment.command.left)

    @property
    def own_error(self) -> StackdError | None:
        """Return why the source can't be read, or why its whole commit is refused."""
        if self.failure is not None or self.decision is None:
            return self.failure
        selection = self.decision.selection
        if isinstance(self.reply, Rejected) and self.is_refused:
            return refusal_error(with_rename_hints(self.reply, selection.renames), selection.snapshot)
        return None

    @property
    def error(self) -> StackdError | None:
        """Return what kept the commit, or some of its stacks, from being deployed. Waiting is no error."""
        error = self.own_error
        if error is not None or self.decision is None:
            return error
        broken = self.decision.selection.snapshot.broken
        return skipped_error(broken) if broken else None

    @property
    def error_message(self) -> str:
        error = self.error
        return "" if error is None else format_error(error, self._short_commit())

    def report(self, before: SourceStatus | None, progress: SyncProgress, sealer: SecretSealer) -> ReportSource:
        """Return the report that follows the status `before`. If the source couldn't be read, only the error changes."""
        report = ReportSource(name=self.source, seen="", progress=progress)
        if (error := self.own_error) is not None:
            report = replace(report, error=self.error_message, error_code=error.code)
        if self.snapshot is None:
            if before is None:
                return report
            return replace(
                report,
                removals=removal_reasons_of(before),
                warnings=before.warnings,
                skipped=skipped_files_of(before),
                unlisted_stacks=before.unlisted_stacks,
            )
        selected = self.snapshot if self.decision is None else self.decision.selection.snapshot
        if self.snapshot.label and not self.snapshot.problems:
            report = replace(report, outlets=notification_targets(self.snapshot))
        if isinstance(self.reply, Applied):
            report = replace(report, revision=self.reply.revision)
        is_same_commit = before is not None and before.seen == selected.label
        progress = replace(
            self._progress(progress, is_same_commit=is_same_commit),
            proven_losses=self._proven_losses(progress),
            new_needs=self.new_needs,
            refused_stacks=refused_stacks_of(before) if self.decision is None else self.decision.selection.removals.refused,
            data_doubts=self._data_doubts(progress, is_same_commit=is_same_commit),
        )
        doubts = (Problem(ORPHANED, text) for text in progress.data_doubts)
        warnings = (*doubts, *self.stale_files, *selected.warnings)
        skipped = self._skipped_files(selected, sealer)
        unlisted = {stack.name for stack in selected.broken} - {file.stack for file in skipped}
        return replace(
            report,
            seen=selected.label,
            tag=self.snapshot.tag,
            removals=removal_reasons(self._held_removals(), progress.refused_stacks or ()),
            warnings=format_warnings(warnings),
            skipped=skipped,
            unlisted_stacks=len(unlisted),
            passed=tuple(self._undeployed_commits(selected, before)),
            progress=with_new_warnings(progress, before, self.snapshot, warnings),
        )

    def _skipped_files(self, snapshot: SourceSnapshot, sealer: SecretSealer) -> tuple[SkippedFile, ...]:
        if self.decision is None:
            return skipped_files(snapshot, sealer)
        return skipped_files(snapshot, sealer, self.decision.gates_of_skipped)

    def _short_commit(self) -> str:
        if self.snapshot is None or not self.snapshot.author:
            return ""
        return self.snapshot.label[:COMMIT_DIGITS]

    def _progress(self, earlier: SyncProgress, *, is_same_commit: bool) -> SyncProgress:
        if self.decision is not None:
            return progress_after(self.decision, self.reply)
        if is_same_commit and not isinstance(self.failure, SpecErrors):
            return replace(earlier, basis="")  # the failure says nothing about the commit, so its waits stand
        return earlier.interrupted()

    def _proven_losses(self, earlier: SyncProgress) -> tuple[str, ...]:
        if self.decision is None:
            return earlier.proven_losses
        is_deployed = isinstance(self.reply, Applied)
        losses = self.decision.held_losses
        if not is_deployed:
            losses += self.decision.path_losses
        proven = tuple(sorted({loss.change for loss in losses if loss.replacement is not None}))
        if proven or is_deployed:
            return proven
        return earlier.proven_losses

    def _data_doubts(self, earlier: SyncProgress, *, is_same_commit: bool) -> tuple[str, ...]:
        """Return the doubts with which the commit was deployed. Later polls can't find them again, so they are kept."""
        doubts = list(earlier.data_doubts) if is_same_commit else []
        if self.decision is not None and isinstance(self.reply, Applied):
            doubts += [f"{loss.description}; {CHECK_DATA}" for loss in self.decision.path_losses if loss.replacement is None]
            doubts += [f"{warning.message}; {warning.hint}" for warning in self.decision.kept_passwords]
        return tuple(dict.fromkeys(doubts))[:MAX_WARNINGS]

    def _held_removals(self) -> tuple[str, ...]:
        if self.decision is None or (isinstance(self.reply, Rejected) and self.reply.code != WAITING):
            return ()
        return self.decision.selection.removals.held

    def _undeployed_commits(self, snapshot: SourceSnapshot, before: SourceStatus | None) -> Iterator[SkippedCommit]:
        """Yield the overtaken commits, and the newest one if it was refused or all its changes wait."""
        if snapshot.commits_since is None:
            return
        for commit in self.overtaken:
            yield SkippedCommit(commit=commit.id, author=commit.author, subject=commit.subject, newer=snapshot.label)
        newest = SkippedCommit(commit=snapshot.label, author=snapshot.author, subject=snapshot.subject)
        error = self.error
        if isinstance(error, SpecErrors | Refused) and error.code not in _NON_COMMIT_ERRORS:
            yield replace(newest, error=format_error(error, ""))
        elif self.decision is None:
            return
        elif error is not None and self.decision.selection.is_empty:  # all its stacks are skipped, so it gets no revision
            yield replace(newest, error=format_error(error, ""))
        elif self.decision.is_carried_out and before is not None:
            yield from (known for known in before.passed if known.commit == snapshot.label)
        elif isinstance(self.reply, Rejected) and self.decision.verdict.waits:
            yield newest
