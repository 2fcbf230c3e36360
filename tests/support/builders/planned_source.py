"""An in-memory git source for a live manager, whose commits can be planned before they are deployed."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace

from stackd.api.control.plans import PlanSourceRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, RaiseLevel
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.gitops.git.mirror import TreeEntry
from stackd.gitops.reader import StackReader
from stackd.gitops.snapshot import Preview
from stackd.gitops.trees.git_tree import GitTree
from stackd.gitops.trees.mount_packing import MountPacker
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.sources.promotion.commits import PromotedCommits
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.spec.files import Packed
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.live_manager import at_once
from tests.support.simulator.loop import VirtualClock

MESSAGE = "COMMIT_EDITMSG"
"""A commit that changes only this file counts as empty."""

PAUSES = "deploy: {update_config: {failure_action: pause}}"
"""The keys of a service whose failed version stays."""

STOPS = {".stackd.yaml": "on_error: stop\n"}


class PlannedSource:
    """A source called `name`. `files` is its newest commit, and `branches` has the merged files of other refs."""

    def __init__(self, manager, name: str = "main") -> None:
        self.name = name
        self.manager = manager
        self.repository_name = "ops"
        self.files: dict[str, str] = {}
        self.branches: dict[str, dict[str, str]] = {}
        self.commits: dict[str, dict[str, str]] = {}
        self.variables: dict[str, str] = {}
        self._archives: dict[str, dict[str, bytes]] = {}
        self._tags = TagResolver(lambda: manager.view, manager._ask, find_copies=manager._find_copies)
        self.planner = SourcePlanner(manager.writer, manager.key, self._tags, self, at_once)

    async def add(self, location: str = "x", level: int = 0, **settings) -> PlannedSource:
        source = Source(name=self.name, kind=SourceKind.GIT, location=location, **settings)
        await self.manager.submit(RaiseLevel(level=level or FEATURE_LEVEL))
        await self.manager.writer.execute(PutSource(source=source, principal=SYSTEM, with_credentials=True))
        return self

    def commit(self, files: dict[str, str | None]) -> None:
        self.files = {path: text for path, text in (self.files | files).items() if text is not None}

    async def push(self, files: dict[str, str | None]) -> None:
        self.commit(files)
        await self.sync()
        await self.manager.settle()

    async def branch(self, ref: str, files: dict[str, str]) -> str:
        """Make a branch with changed files, and return its commit ID."""
        self.branches[ref] = self.files | files
        return self._snapshot_of(self.branches[ref]).label

    async def sync(self, **options) -> None:
        await self.watcher().sync_now(SyncOptions(**options))

    def deployer(self) -> SourceDeployer:
        return SourceDeployer(self.manager.writer, self.manager.key, self._replicate, self._tags, at_once)

    def watcher(self) -> SourceWatcher:
        follows = self.manager.view.sources.get(self.name).after
        provider = PromotedCommits(self.name, self, self.manager.writer, 30 * SECOND) if follows else self
        return SourceWatcher(self.name, provider, self.deployer(), VirtualClock())

    async def close(self) -> None:
        """Do nothing, as there is no mirror."""

    def images(self) -> dict[str, str]:
        """Return the image of the service `web` in each of the source's stacks."""
        view = self.manager.view
        webs = (view.service_named(f"{row.name}_web") for row in view.stacks.values() if row.owner.source == self.name)
        return {web.stack: view.specs[web.spec].spec.container.image for web in webs if web is not None}

    async def plan(self, *, values: bool = True):
        return await self.planner.plan(PlanSourceRequest(source=self.name), values=values)

    async def snapshot(self, commit=""):
        return self._snapshot_of(self.commits[commit] if commit else self.files)

    async def read(self, source, ref, commit=""):
        newest = await self.snapshot(commit)
        return Preview(self._snapshot_of(self.branches[ref]), newest.label) if ref else Preview(newest)

    async def graph(self, source):
        line = list(self.commits)
        return {commit: line[:index][-1:] for index, commit in enumerate(line)}

    def archive(self, digest):
        return self._archives.get(digest)

    def has(self, digest) -> bool:
        return digest in self._archives

    def put(self, files) -> Packed:
        content = {one.path: one.data for one in files}
        digest = hashlib.sha256(repr(content).encode()).hexdigest()
        self._archives[digest] = content
        return Packed(digest, sum(map(len, content.values())))

    def _snapshot_of(self, files):
        source = self.manager.view.sources.get(self.name)
        environment = NamedEnvironment(source.environment, source.suffix)

        def read(selected, path=source.path, files=files):
            return StackReader(self.variables, named_environment=selected).read(
                text_tree(files, MountPacker(self), path), self.repository_name
            )

        label = hashlib.sha256(repr(sorted(files.items())).encode()).hexdigest()
        self.commits[label] = files

        async def has_files_of(other):
            return self.commits[other] | {MESSAGE: ""} == files | {MESSAGE: ""}

        async def stacks_at(commit):
            return lambda other: read(other, files=self.commits[commit]).stacks

        return replace(
            read(environment).snapshot(label),
            has_files_of=has_files_of,
            stacks_of=lambda other: read(other).stacks,
            stacks_at=stacks_at,
            names_at=lambda path, other: read(other, path).snapshot(label).stack_names(),
        )

    async def _replicate(self, contents) -> None:
        """Replicate mounted files, which takes nothing with one manager."""


class TextBlobs:
    """Git blobs whose ID is their text."""

    def read(self, object_id: str) -> bytes:
        return object_id.encode()

    def read_all(self, object_ids) -> Iterator[bytes]:
        return map(self.read, object_ids)


def text_tree(files: dict[str, str], packer: MountPacker | None = None, root: str = "") -> GitTree:
    """Return the tree of a commit with these files, without git."""
    return GitTree({path: TreeEntry("100644", text, len(text)) for path, text in files.items()}, TextBlobs(), root, packer)


def app(image: str = "app:1", more: str = "") -> str:
    """Return a stack file with the service `web`. `more` has further keys, in YAML's flow style."""
    return f"services:\n  web: {{image: '{image}', {more}}}\n"
