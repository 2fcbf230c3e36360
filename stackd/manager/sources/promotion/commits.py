"""Deployment by a git source that takes its commits from another (`--after`), as production does from staging: it reads the
promoted commit instead of a branch, and takes the image digests that ran upstream. `engine.state.sources.promotion` decides
which commit that is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Protocol

from stackd.base.ids import ManifestDigest
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.releases.promotion_obstacles import Obstacle, obstacles
from stackd.engine.state.sources.progress import waits_of
from stackd.engine.state.sources.promotion import has_passed, promotable_commits, promotion_of
from stackd.engine.state.sources.stack_promotion import candidates_of, stack_offer
from stackd.engine.state.values import Approval
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import FixedDigest, no_fixed_digest
from stackd.spec.stack.image_pin import NO_PIN, ImagePin, pin_of

CHECK_SECONDS = 1.0
"""Interval between checks of the cluster state for a newly promoted commit."""


class CommitReader(Protocol):
    """Reads the stacks of a git repository."""

    async def snapshot(self, commit: str = "") -> SourceSnapshot:
        """Read the commit with this ID, or the newest one. Raises StackdError."""
        ...

    async def close(self) -> None: ...


class PromotedCommits:
    """Provides the sync loop of the git source `name` with the commit that was promoted from its upstream source (`--after`).
    Implements `gitops.snapshot.SnapshotProvider`.
    """

    def __init__(self, name: str, reader: CommitReader, writer: Writer, interval_ns: Duration) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._interval_ns = interval_ns
        self._provided: tuple[str, object] = "", None

    async def snapshot(self) -> SourceSnapshot:
        """Read the commit that was promoted from the upstream git source. If there is none yet, return a snapshot without a
        label, which deploys nothing. The newest commit is read for that, so that a wrong URL or environment is reported at
        once.
        """
        self._provided = commit, _ = self._promoted()
        found = await self._reader.snapshot(commit)
        if commit:
            return found
        return SourceSnapshot(
            "", problems=tuple(problem for problem in found.problems if problem.code.startswith("environment."))
        )

    async def changed(self) -> None:
        """Wait until a commit or stack is promoted, or for the poll interval, after which a failed deployment is retried."""
        for _ in range(max(1, round(self._interval_ns / SECOND / CHECK_SECONDS))):
            await asyncio.sleep(CHECK_SECONDS)
            if self._promoted() != self._provided:
                return

    async def close(self) -> None:
        await self._reader.close()

    def _promoted(self) -> tuple[str, object]:
        """Return the commit to read and, with `promote: stack`, all that decides which of its stacks may be deployed."""
        view, now = self._writer.view, self._writer.deadline_time()
        if (source := view.sources.get(self._name)) is None:
            return "", None
        if (offer := stack_offer(view, source)) is None:
            return promotion_of(view, source, now).commit, None
        return offer.label, promotion_state(view, source, now)


def promotion_state(view: View, source: Source, now: Instant) -> list[tuple[str, Obstacle | None, Approval | None]]:
    """Return what stands in the way of each stack that awaits its promotion with `promote: stack`, and its approval."""
    if (offer := stack_offer(view, source)) is None:
        return []
    waiting = {wait.stack.removesuffix(source.suffix) for wait in waits_of(view.source_statuses.get(source.name))}
    pending = {
        name: row for name, row in candidates_of(view, source.name).items() if row.group or row.hotfix or name in waiting
    }
    if not pending:
        return []
    found = obstacles(view, source, offer, pending, now)
    return [(name, found.get(name), pending[name].approval) for name in sorted(pending)]


def commit_to_plan(writer: Writer, source: Source, requested: str) -> str:
    """Return the commit that `stackd plan` previews for a git source with `--after`. That is the commit awaiting promotion, or
    one that has passed if it is `requested` or nothing is waiting. "" stands for the newest commit of the repository.
    """
    if not source.after:
        return ""
    if requested in promotable_commits(writer.view, source, writer.deadline_time()):
        return requested
    commit, _, pending = promotion_of(writer.view, source, writer.deadline_time())
    return pending.label if pending is not None and not (requested and requested == commit) else commit


def promoted_digests(writer: Writer, name: str, commit: str, *, keeps_own: bool = True) -> FixedDigest:
    """Return the image digests that the git source `name` must use for `commit`. They come from its own earlier deployment of
    that commit (`keeps_own`), or else from the upstream source (`--after`).
    """
    view, source = writer.view, writer.view.sources.get(name)
    upstream = view.sources.get(source.after) if source is not None else None
    if source is None or upstream is None:
        return no_fixed_digest
    ran = _upstream_revision(view, source, commit, writer.deadline_time())
    own = latest_revision(view, name) if keeps_own else None
    is_by_stack = ran is not None and ran == stack_offer(view, source)
    manifests = [row.manifest for row in candidates_of(view, name).values()] if is_by_stack else _deployed_by(ran)
    by_service = _digests(view, manifests, upstream.suffix)
    by_image = {image: digest for (_, _, image), digest in sorted(by_service.items()) if digest}
    in_stack = {(stack, image): digest for (stack, _, image), digest in sorted(by_service.items()) if digest}
    kept = _digests(view, _deployed_by(own) if own is not None and own.label == commit else (), source.suffix)

    def digest_of(stack: str, service: str, image: str) -> ImagePin:
        key = (stack.removesuffix(source.suffix), service, image)
        similar = in_stack.get((key[0], image), NO_PIN) if is_by_stack else by_image.get(image, NO_PIN)
        return kept[key] if key in kept else by_service.get(key) or similar

    return digest_of


def promoted_images(view: View, source: Source, commit: str, now: Instant) -> set[str]:
    """Return the images with which `commit` ran upstream. If `source` runs it already, a rebuild counts once it has passed."""
    ran = _upstream_revision(view, source, commit, now)
    if ran is None:
        return set()
    if ran == stack_offer(view, source):
        manifests = [row.manifest for row in candidates_of(view, source.name).values()]
    else:
        own = latest_revision(view, source.name)
        is_running = own is not None and own.label == commit
        if is_running and not has_passed(view, source, ran, now):
            return set()
        manifests = _deployed_by(ran)
    return {image for _, _, image in _digests(view, manifests, "")}


def _upstream_revision(view: View, source: Source, commit: str, now: Instant) -> Revision | None:
    _, tested, pending = promotion_of(view, source, now)
    passed = promotable_commits(view, source, now).get(commit)
    return next((row for row in (tested, pending, passed) if row is not None and row.label == commit), None)


def _deployed_by(revision: Revision | None) -> list[ManifestDigest]:
    """Return the definitions that a revision has taken from its commit."""
    if revision is None:
        return []
    others = {*revision.left, *revision.held}
    return [digest for name, digest in zip(revision.stacks, revision.manifests, strict=False) if name not in others]


def _digests(view: View, manifests: Iterable[ManifestDigest], suffix: str) -> dict[tuple[str, str, str], ImagePin]:
    """Return the image digests in stored definitions, by stack name without `suffix`, service and image."""
    stacks = (row.stack for row in filter(None, map(view.manifests.get, manifests)))
    return {
        (stack.name.removesuffix(suffix), service.name, row.spec.container.image): pin_of(row.spec)
        for stack in stacks
        for service in stack.services
        if (row := view.specs.get(service.spec)) is not None
    }
