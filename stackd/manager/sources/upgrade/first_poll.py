"""Works out a source's baseline from what the previous release has stored, and from the commits that it has read. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.levels import without_notes
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.model.manifest import Manifest, StackManifest
from stackd.engine.state.releases.definitions import is_same_settings, is_same_spec
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.holds import hold_of
from stackd.engine.state.sources.progress import progress_of
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values.pending_changes import WHOLE_COMMIT
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.deploy.reread_variables import changed_variables
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.upgrade.baseline import ABSENT, Baseline, Deployed, reading_of
from stackd.spec.stack import StackSpec
from stackd.spec.stack.filled_fields import without_gains


class StackDraft(NamedTuple):
    """A stack with its secrets decrypted, and what this release would deploy of it."""

    spec: StackSpec
    prepared: PreparedStacks


@dataclass(frozen=True, slots=True, kw_only=True)
class EarlierCommits:
    """Commits as this release reads them. A directory has no history, and a force-push may have removed some.

    - `newest`: the commit of this poll.
    - `seen`: the last one that the previous release has read, or None if it is gone.
    - `deployed`: the last one that it has deployed, or None if it is gone.
    - `drafts`: the stacks of `deployed`, or else of `newest`, as far as they can be decrypted.
    """

    newest: SourceCommit
    seen: SourceCommit | None
    deployed: SourceCommit | None
    drafts: Mapping[str, StackDraft]


def last_deployment(view: View, source: str) -> Revision | None:
    """Return the last revision in which a source has deployed a commit, whatever was rolled back or hotfixed since."""
    revisions = reversed(revisions_of(view, source))
    return next((row for row in revisions if row.kind is RevisionKind.DEPLOYMENT and not row.is_hotfix), None)


def take_baseline(view: View, source: Source, status: SourceStatus, commits: EarlierCommits, sealer: SecretSealer) -> Baseline:
    """Return the baseline of a source whose `status` the previous release has written."""
    revision = last_deployment(view, source.name)
    taken = set(revision.stacks).union(revision.held).difference(revision.left) if revision is not None else set()
    commit = commits.deployed or commits.newest
    settled: dict[str, str] = {}
    deployed: dict[str, Deployed] = {}
    variables: dict[str, tuple[str, ...]] = {}
    for stack in commit.snapshot.stacks:
        name = stack.spec.name
        row = _requested_manifest(view, source, name) if name in taken else None
        if row is None:
            continue
        draft = commits.drafts.get(name)
        if commits.deployed is None and (draft is None or not _is_defined_as(view, draft, row.stack, with_gains=True)):
            continue  # without the earlier files, any other difference counts as a user's change
        settled[name] = reading_of(commit.stacks_as_read[name], sealer)
        is_as_read = draft is not None and _is_defined_as(view, draft, row.stack, with_gains=False)
        if is_as_read and not _awaits_notes(view, stack.spec):
            continue
        deployed[name] = Deployed(_built_reading(commit, stack.spec, sealer), row.digest)
        if draft is not None and (changes := list(changed_variables(view, draft.spec, row.stack, stack.variables))):
            variables[name] = tuple(sorted({change.name for change in changes}))
    baseline = Baseline(deployed=deployed, variables=variables)
    if commits.newest.snapshot.problems and commits.newest.snapshot.label == status.seen:
        return baseline  # this release refuses the commit too, so only a user can release its changes
    withheld = dict(_undeployed_changes(view, source, status, commits, settled, sealer))
    is_deployed = revision is not None and revision.label == status.seen
    if is_deployed or not _was_refused(status):
        return replace(baseline, withheld=withheld)
    # The stack that a user will correct may be one that doesn't load, and that was never deployed.
    broken = {stack.name: ABSENT for stack in commits.newest.snapshot.broken}
    return replace(baseline, withheld=broken | withheld, refused=status.seen)


def _requested_manifest(view: View, source: Source, stack: str) -> Manifest | None:
    """Return the definition that a source has last asked for. That is the rejected one if the stack was rolled back."""
    if (hold := hold_of(view, source, stack)) is not None:
        release = next((release for release in view.stored_releases(stack) if release.number == hold.release), None)
    else:
        release = current_release(view, stack)
    row = view.manifests.get(release.manifest) if release is not None else None
    return row if row is not None and row.stack.owner.source == source.name else None


def _is_defined_as(view: View, draft: StackDraft, stored: StackManifest, *, with_gains: bool) -> bool:
    """Return True if a draft is the `stored` definition, apart from resolved tags and, `with_gains`, from new defaults."""
    (manifest,) = draft.prepared.manifests
    if replace(manifest, services=()) != replace(stored, services=()):
        return False
    if [service.name for service in manifest.services] != [service.name for service in stored.services]:
        return False
    specs = {row.digest: row.spec for row in draft.prepared.specs}
    for service, wanted, before in zip(draft.spec.services, manifest.services, stored.services, strict=True):
        filled = service.filled_fields if with_gains else ()
        row = view.specs.get(before.spec)
        if row is None or not is_same_spec(row.spec, without_gains(specs[wanted.spec], row.spec, filled)):
            return False
        settings = without_gains(wanted.settings, before.settings, filled)
        if settings != before.settings and not (with_gains and is_same_settings(settings, before.settings)):
            return False
    return True


def _awaits_notes(view: View, stack: StackSpec) -> bool:
    """Return True if a stack's draft will change with the feature level, which may even rise during this poll."""
    return without_notes(stack, above=view.feature_level) != stack


def _built_reading(commit: SourceCommit, stack: StackSpec, sealer: SecretSealer) -> str:
    """Hash a stack with its built images, so that a rebuild is a change. An image that only this release needs is none."""
    if any(build.stack == stack.name and build.is_missing for build in commit.builds):
        return reading_of(commit.stacks_as_read[stack.name], sealer)
    return reading_of(stack, sealer)


def _was_refused(status: SourceStatus) -> bool:
    """Return True if the commit `seen`, which has no revision, was refused instead of waiting for a gate."""
    if any(commit.commit == status.seen and commit.error for commit in status.passed):
        return True
    return bool(status.error) and not status.waits and not any(file.stack for file in status.skipped)


def _undeployed_changes(
    view: View, source: Source, status: SourceStatus, commits: EarlierCommits, settled: Mapping[str, str], sealer: SecretSealer
) -> Iterator[tuple[str, str]]:
    """Yield the reading of each stack whose change the previous release has neither deployed, nor left at a gate."""
    pending = {change.stack for change in progress_of(status).pending if not change.is_interrupted}
    is_paused = source.hold is not None and source.hold.commit == status.seen
    if WHOLE_COMMIT in pending or is_paused:
        return
    pending.update(waiting_removals(status))
    read = (commits.seen or commits.newest).stacks_as_read
    changes = {name: reading_of(stack, sealer) for name, stack in read.items()}
    changes |= {row.name: ABSENT for row in view.stacks.values() if row.owner.source == source.name and row.name not in read}
    skipped = {file.stack for file in status.skipped}
    for name, reading in changes.items():
        if reading == settled.get(name) or name in pending:
            continue
        if reading == ABSENT and hold_of(view, source, name) is not None:
            continue  # its removal was rolled back
        if commits.seen is not None or name in skipped:
            yield name, reading
