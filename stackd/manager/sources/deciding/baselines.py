"""Reads the earlier commits from which a source's baseline is taken, at the first poll after an upgrade."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from stackd.base.errors import SpecErrors, StackdError
from stackd.engine.state.values import Owner
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.compose_keys import apply_compose_keys
from stackd.manager.deploy.route_networks import bridges_of, with_route_networks
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.builds.matching import match_builds
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.preview_stacks import as_deployed_by
from stackd.manager.sources.upgrade.baseline import NO_BASELINE, Baseline, stored_baseline
from stackd.manager.sources.upgrade.first_poll import EarlierCommits, StackDraft, last_deployment, take_baseline

log = logging.getLogger(__name__)


class BaselineReader:
    """Finds the baselines of sources. It writes nothing: a poll stores a new one with its report."""

    def __init__(self, writer: Writer, sealer: BlobSealer, off_loop: OffLoop) -> None:
        self._writer = writer
        self._sealer = sealer
        self._off_loop = off_loop
        self._decryptor = SopsDecryptor(lambda: writer.view, sealer)

    async def baseline(self, name: str, snapshot: SourceSnapshot, *, may_fetch: bool) -> Baseline | None:
        """Return the stored baseline of a source, or else take it. Only the source's poll `may_fetch` earlier commits.

        Return None if that has to wait for a later snapshot, because nothing can be deployed of this one.
        """
        source = self._writer.view.sources.get(name)
        status = self._writer.view.source_statuses.get(name)
        if (stored := stored_baseline(self._writer.view, status)) is not None:
            return stored
        if source is None or status is None:
            return NO_BASELINE
        if not snapshot.label or (snapshot.problems and snapshot.stacks_at is None):
            return None
        newest = self._with_images(name, snapshot)
        revision = last_deployment(self._writer.view, name)
        seen = await self._read(newest, status.seen, may_fetch=may_fetch)
        if revision is None:
            deployed: SourceCommit | None = SourceCommit(name, SourceSnapshot(""))
        elif revision.label == status.seen:
            deployed = seen
        else:
            deployed = await self._read(newest, revision.label, may_fetch=may_fetch)
        commits = EarlierCommits(newest=newest, seen=seen, deployed=deployed, drafts=dict(self._draft(deployed or newest)))
        return take_baseline(self._writer.view, source, status, commits, self._sealer)

    async def _read(self, newest: SourceCommit, commit: str, *, may_fetch: bool) -> SourceCommit | None:
        """Read the stacks of another commit, or return None if the source no longer has it."""
        snapshot = newest.snapshot
        if commit == snapshot.label:
            return newest
        if snapshot.stacks_at is None:
            return None
        try:
            if may_fetch and snapshot.open_earlier is not None:
                await snapshot.open_earlier(commit)  # another leader may have fetched it
            if (stacks_of := await snapshot.stacks_at(commit)) is None:
                return None
            stacks = await self._off_loop(stacks_of, snapshot.settings.environment)
        except StackdError as error:
            log.warning(
                "source %s: cannot read commit %s, so its stacks are compared with what runs: %s", newest.source, commit, error
            )
            return None
        return self._with_images(newest.source, SourceSnapshot(commit, tuple(stacks), settings=snapshot.settings))

    def _with_images(self, name: str, snapshot: SourceSnapshot) -> SourceCommit:
        with suppress(SpecErrors):  # the poll reports them
            return match_builds(self._writer.view, name, snapshot, self._writer.deadline_time())[0]
        return SourceCommit(name, replace(snapshot, stacks=()))

    def _draft(self, commit: SourceCommit) -> Iterator[tuple[str, StackDraft]]:
        view = self._writer.view
        bridges = set(bridges_of(stack.spec for stack in commit.snapshot.stacks).values())
        for stack in commit.snapshot.stacks:
            try:
                specs = self._decryptor.decrypt(as_deployed_by(view, commit.source, [stack.spec]), KeyUser(commit.source))
            except SpecErrors:
                continue
            prepared = prepare([(specs[0], Owner(source=commit.source, file=stack.file))], self._sealer)
            prepared = apply_compose_keys(view, specs, with_route_networks(view, specs, prepared, bridges)).prepared
            yield stack.spec.name, StackDraft(specs[0], prepared)
