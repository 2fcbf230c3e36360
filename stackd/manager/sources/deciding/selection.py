"""Chooses the stacks of a commit to deploy, to skip and to remove, and tells whether that is done already. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, replace

from stackd.base.errors import Problem, SpecErrors
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.releases.stack_needs import order_state
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.sources.progress import refused_stacks_of
from stackd.engine.state.values import SourceKind, WaitReason
from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.backup_copies import is_backup_of, without_backup_copies
from stackd.gitops.sources.broken_stacks import without_stacks
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.deploy.removals import Removals, choose_removals, hidden_stacks, move_warning, with_refused_stacks
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.facts import Facts, FindMoved
from stackd.manager.sources.deciding.pending_changes import REMOVED
from stackd.manager.sources.deciding.renamed_stacks import hint_after_renames, rename_warnings
from stackd.manager.sources.deciding.stack_order import blaming_needed_stacks
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.promotion.commits import promotion_state
from stackd.spec.defaults import ALL_STACKS, ALONE


@dataclass(frozen=True, slots=True)
class Selection:
    """A commit without the stacks to skip. `owned` has the file of each stack that its source has deployed."""

    commit: SourceCommit
    owned: Mapping[str, str]
    removals: Removals
    renames: tuple[Problem, ...] = ()

    @property
    def snapshot(self) -> SourceSnapshot:
        return self.commit.snapshot

    @property
    def is_empty(self) -> bool:
        return not (self.snapshot.stacks or self.removals.prune or self.snapshot.cluster_file is not None)

    def kept_stacks(self) -> set[str]:
        """Return the deployed stacks that stay as they are because of an error, in themselves or in their replacement."""
        return {*self.snapshot.kept_stacks(self.owned), *self.removals.behind_refusals}

    def skipped_stacks(self) -> set[str]:
        """Return the stacks that stay as they are because of an error, whether or not they were ever deployed."""
        return {*self.kept_stacks(), *(broken.name for broken in self.snapshot.broken)}

    def revert_groups(self) -> tuple[tuple[str, str], ...]:
        """Return each stack whose `revert_group` isn't `all`, with that value. Removed and skipped stacks have one too."""
        snapshot = self.snapshot
        files = {**{broken.name: broken.file for broken in snapshot.broken}, **self.owned, **snapshot.stack_files}
        if len(files) == 1:
            return ()  # there is nothing to divide, and the only stack decides the result of every commit
        if not snapshot.settings.has_revert_groups:  # spares each commit a look at every stack's rules
            return tuple((stack, ALONE) for stack in sorted(files))
        chosen = ((stack, snapshot.settings.rules_for(stack, file).revert_group) for stack, file in sorted(files.items()))
        return tuple((stack, group) for stack, group in chosen if group != ALL_STACKS)

    def holding(self, problems: Mapping[str, Problem]) -> Selection:
        """Skip the stacks that wait for a user's decision, whether the commit changes or removes them."""
        prune = tuple(stack for stack in self.removals.prune if stack not in problems)
        snapshot = self.without(problems).snapshot
        held_first = sorted(snapshot.broken, key=lambda stack: stack.name not in problems)  # the source's error quotes one
        commit = replace(self.commit, snapshot=replace(snapshot, broken=tuple(held_first)))
        return replace(self, commit=commit, removals=replace(self.removals, prune=prune))

    def without(self, refused: Mapping[str, Problem]) -> Selection:
        problems = dict(refused)
        for rename in self.renames:
            if problem := refused.get(rename.subject):
                problems[rename.subject] = replace(problem, hint=hint_after_renames(problem.hint, [rename]))
        return replace(self, commit=replace(self.commit, snapshot=without_stacks(self.snapshot, problems, self.owned)))


def select_stacks(view: View, commit: SourceCommit, facts: Facts, options: SyncOptions) -> Selection | FindMoved:
    """Choose the stacks to skip, and the removals that may go ahead. Raises SpecErrors if a stack is only hidden."""
    selection = _with_removals(view, commit, facts, options)
    if not isinstance(selection, Selection):
        return selection
    concerned = {*selection.snapshot.stack_names(), *selection.removals.prune}
    if withheld := {stack: problem for stack, problem in commit.withheld.items() if stack in concerned}:
        selection = selection.holding(withheld)
    if facts.refused:
        selection = selection.without(blaming_needed_stacks(facts.refused, selection.snapshot))
    earlier = refused_stacks_of(view.source_statuses.get(commit.source))
    return replace(selection, removals=with_refused_stacks(selection.removals, earlier, selection.owned, selection.snapshot))


def _with_removals(view: View, commit: SourceCommit, facts: Facts, options: SyncOptions) -> Selection | FindMoved:
    """Find out what a commit means for the stacks that it lacks."""
    source = view.sources.get(commit.source)
    read = commit.snapshot.stack_names()
    if source is not None and source.kind is SourceKind.DIRECTORY:
        commit = replace(commit, snapshot=without_backup_copies(commit.snapshot, {row.name for row in view.stacks.values()}))
    snapshot = commit.snapshot
    owned = {stack.name: stack.owner.file for stack in view.stacks.values() if stack.owner.source == commit.source}
    missing = owned.keys() - snapshot.stack_names() - snapshot.kept_stacks(owned)
    if not missing:
        return Selection(commit, owned, Removals())
    if facts.moved is None:
        return FindMoved(snapshot, missing)
    staying = {name: file for name, file in owned.items() if name not in facts.moved}
    snapshot = replace(
        snapshot, warnings=(*map(move_warning, facts.moved, facts.moved.values(), strict=True), *snapshot.warnings)
    )
    approved = {change.stack for change in facts.progress.pending if change.definition == REMOVED and change.consent.prunes}
    if options.approve_prune or origin_of_source(view, commit.source) is not None:
        approved = missing
    if hidden := {name: problem for name, problem in hidden_stacks(staying, snapshot).items() if name not in approved}:
        if not snapshot.settings.skips_errors:
            raise SpecErrors(hidden.values())
        snapshot = without_stacks(snapshot, hidden, staying)
    removals = choose_removals(staying, snapshot, approved=approved, has_moved=source is not None and source.moved)
    renames = tuple(rename_warnings(view, commit, set(removals.held)))
    removals = _hold_originals(removals, copies=read - commit.snapshot.stack_names())
    snapshot = replace(snapshot, warnings=(*renames, *snapshot.warnings))
    return Selection(replace(commit, snapshot=snapshot), owned, removals, renames)


def _hold_originals(removals: Removals, copies: Set[str]) -> Removals:
    """Hold back the removal of a stack whose files are left only as a backup. After `mv shop shop.bak`, neither would run."""
    originals = {old for old in removals.prune if any(is_backup_of(copy, old) for copy in copies)} - removals.approved
    if not originals:
        return removals
    return replace(
        removals,
        prune=tuple(old for old in removals.prune if old not in originals),
        held=tuple(sorted({*removals.held, *originals})),
        reason=removals.reason or "a stack that is named like its backup is not deployed",
    )


def basis_of(view: View, selection: Selection, sealer: SecretSealer, cluster_time: Instant) -> str:
    """Hash everything whose change makes a poll submit a commit again. The digest is keyed, as it covers variables."""
    snapshot = selection.snapshot
    parts: list[object] = [
        snapshot.label,
        sorted(snapshot.variables.items()),
        sorted(broken.name for broken in snapshot.broken),
        selection.removals.held,
        sorted((build.key, build.state, build.attempt, build.images[-1:]) for build in selection.commit.builds),
    ]
    if view.cluster is not None:
        parts += [view.cluster.feature_level, view.cluster.allowed]
    if (source := view.sources.get(selection.commit.source)) is not None:
        parts += [source.configuration, source.approval, source.resumed_at, promotion_state(view, source, cluster_time)]
        parts += order_state(view, source)
    return sealer.secret_digest(b"basis" + encode(parts))


def is_carried_out(view: View, selection: Selection, progress: SyncProgress, basis: str, now: Instant) -> bool:
    """Return True if a poll has nothing to do: the `basis` is the stored one, no gate may have opened, and no stack is gone.

    Submitting the commit anyway would not be harmless. It would retry, at every poll, an update that has rolled back.
    """
    if basis != progress.basis:
        return False
    waits = progress.waits(selection.snapshot.label)
    if any(wait.reason is WaitReason.IMAGE or 0 < wait.until <= now for wait in waits):
        return False
    excused = {wait.stack for wait in waits}
    if (source := view.sources.get(selection.commit.source)) is not None:
        excused.update(hold.stack for hold in source.held_stacks)
    absent = selection.snapshot.stack_names() - selection.owned.keys()
    return excused.issuperset((*selection.removals.prune, *absent))
