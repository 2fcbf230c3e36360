"""Applies a source's baseline to a commit, and shrinks it as stacks are changed or reread. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import replace

from msgspec import structs

from stackd.base.errors import Problem
from stackd.engine.admit.inputs import Rejected
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.options import Reread, SyncOptions
from stackd.manager.sources.upgrade.baseline import ABSENT, Baseline, reading_of
from stackd.spec.stack import StackSpec

WITHHELD = "source.upgrade.withheld"


def advance_baseline(
    view: View, commit: SourceCommit, baseline: Baseline, options: SyncOptions, sealer: SecretSealer
) -> Baseline:
    """Return the baseline without what a commit has changed, or a user has asked for."""
    if options.reread is not None:
        baseline = _reread(view, commit.source, baseline, options.reread)
    if not (baseline.withheld or baseline.refused):
        return baseline
    snapshot = commit.snapshot
    status = view.source_statuses.get(commit.source)
    is_new_commit = status is None or snapshot.label != status.seen
    if options.has_consent or (is_new_commit and not snapshot.settings.skips_errors):  # `on_error: stop` deploys all or none
        return structs.replace(baseline, withheld={}, refused="")
    read = commit.stacks_as_read
    readings = _readings(view, commit.source, {name: read[name] for name in baseline.withheld if name in read}, sealer)
    changed = {name for name, reading in baseline.withheld.items() if readings.get(name, ABSENT) != reading}
    return baseline.without_withheld(changed)


def _reread(view: View, source: str, baseline: Baseline, request: Reread) -> Baseline:
    stacks = set(request.stacks) or {*baseline.deployed, *baseline.withheld, *baseline.variables}
    # A release that was rolled back would pass for a new one.
    row = view.sources.get(source)
    held = {hold.stack for hold in holds_of(view, row)} if row is not None else set()
    baseline = baseline.without_deployed(stacks - held).without_variables(stacks, request.variables)
    if not request.stacks:
        return structs.replace(baseline, withheld={}, refused="")
    return baseline.without_withheld(stacks)


def apply_baseline(view: View, commit: SourceCommit, baseline: Baseline, sealer: SecretSealer) -> SourceCommit:
    """Return a commit that knows which of its stacks must not follow the new reading of their files."""
    return replace(
        commit,
        unchanged=_unchanged_stacks(view, commit, baseline, sealer),
        withheld={name: _withheld_problem(commit.source, name) for name in baseline.withheld},
        refusal=_refusal(commit) if baseline.refused == commit.snapshot.label else None,
        held_variables=baseline.variables,
    )


def _unchanged_stacks(view: View, commit: SourceCommit, baseline: Baseline, sealer: SecretSealer) -> dict[str, StackManifest]:
    """Return the previous release's definition of each stack whose files are as they were at the upgrade."""
    if not baseline.deployed:
        return {}
    built = {stack.spec.name: stack.spec for stack in commit.snapshot.stacks if stack.spec.name in baseline.deployed}
    unchanged = {}
    for name, reading in _readings(view, f"{commit.source} as built", built, sealer).items():
        entry = baseline.deployed[name]
        is_unchanged = reading == entry.reading
        if not is_unchanged and name in commit.unbuilt:
            is_unchanged = reading_of(commit.unbuilt[name].spec, sealer) == entry.reading
        row = view.manifests.get(entry.manifest)
        if is_unchanged and row is not None:
            owner = structs.replace(row.stack.owner, file=commit.snapshot.stack_files[name])  # the file may have moved
            unchanged[name] = structs.replace(row.stack, owner=owner)
    return unchanged


def _readings(view: View, group: str, stacks: Mapping[str, StackSpec], sealer: SecretSealer) -> dict[str, str]:
    """Hash stacks, and reuse the digests of the previous poll."""
    return view.memoized(_reading, {name: (stack, sealer) for name, stack in stacks.items()}, group)


def _reading(_view: View, stack: StackSpec, sealer: SecretSealer) -> str:
    return reading_of(stack, sealer)


def _withheld_problem(source: str, stack: str) -> Problem:
    message = f"the change to {stack} wasn't deployed before stackd was upgraded, and an upgrade deploys nothing"
    return Problem(WITHHELD, message, hint=f"change the stack, or run `stackd sync {source} --reread --stack {stack}`")


def _refusal(commit: SourceCommit) -> Rejected:
    message = "the commit was refused before stackd was upgraded, and an upgrade deploys nothing"
    for stack in commit.snapshot.broken[:1]:
        message += f"; {stack.problem.position or stack.file}: {stack.problem.message}"
    return Rejected(code=WITHHELD, message=message, hint=f"push a correction, or run `stackd sync {commit.source} --reread`")


def after_deployment(view: View, source: str, baseline: Baseline, deployed: Set[str]) -> Baseline:
    """Return the baseline without the stacks that were `deployed` as they read now, and without those that are gone."""
    known = {stack.name for stack in view.stacks.values() if stack.owner.source == source}
    if (row := view.sources.get(source)) is not None:
        known.update(hold.stack for hold in row.held_stacks)
    ended = deployed | ({*baseline.deployed, *baseline.variables} - known)
    return baseline.without_deployed(ended).without_variables(ended)
