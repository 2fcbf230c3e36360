"""Deployment by a git source that takes its commits from another (`--after`), as production does from staging: it reads the
promoted commit instead of a branch, and takes the image digests that ran upstream. `engine.state.promotion` decides which
commit that is.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from stackd.base.time import SECOND, Duration
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.promotion import promotable_commits, promotion_of
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import FixedDigest, no_fixed_digest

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
    Implements `gitops.runner.SnapshotProvider`.
    """

    def __init__(self, name: str, reader: CommitReader, writer: Writer, interval_ns: Duration) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._interval_ns = interval_ns
        self._provided = ""

    async def snapshot(self) -> SourceSnapshot:
        """Read the commit that was promoted from the upstream git source. If there is none yet, return a snapshot without a
        label, which deploys nothing. The newest commit is read for that, so that a wrong URL or environment is reported at
        once.
        """
        self._provided = commit = self._promoted()
        found = await self._reader.snapshot(commit)
        return (
            found
            if commit
            else SourceSnapshot("", problems=tuple(one for one in found.problems if one.code.startswith("environment.")))
        )

    async def changed(self) -> None:
        """Wait until another commit is promoted, or for the poll interval, after which a failed deployment is retried."""
        for _ in range(max(1, round(self._interval_ns / SECOND / CHECK_SECONDS))):
            await asyncio.sleep(CHECK_SECONDS)
            if self._promoted() != self._provided:
                return

    async def close(self) -> None:
        await self._reader.close()

    def _promoted(self) -> str:
        source = self._writer.view.sources.get(self._name)
        return promotion_of(self._writer.view, source, self._writer.deadline_time()).commit if source is not None else ""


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
    _, tested, pending = promotion_of(view, source, writer.deadline_time())
    passed = promotable_commits(view, source, writer.deadline_time()).get(commit)
    ran = next((row for row in (tested, pending, passed) if row is not None and row.label == commit), None)
    own = latest_revision(view, name) if keeps_own else None
    by_service = _digests(view, ran, upstream.suffix)
    by_image = {image: digest for (_, _, image), digest in sorted(by_service.items()) if digest}
    kept = _digests(view, own if own is not None and own.label == commit else None, source.suffix)

    def digest_of(stack: str, service: str, image: str) -> str:
        key = (stack.removesuffix(source.suffix), service, image)
        return kept[key] if key in kept else by_service.get(key) or by_image.get(image, "")

    return digest_of


def _digests(view: View, revision: Revision | None, suffix: str) -> dict[tuple[str, str, str], str]:
    """Return the image digests that a revision deployed, by stack name without `suffix`, service and image."""
    if revision is None:
        return {}
    stacks = (row.stack for row in filter(None, map(view.manifests.get, revision.manifests)))
    return {
        (stack.name.removesuffix(suffix), service.name, row.spec.container.image): row.spec.container.digest
        for stack in stacks
        for service in stack.services
        if stack.name not in revision.left and (row := view.specs.get(service.spec)) is not None
    }
