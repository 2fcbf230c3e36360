"""Opens git and directory sources on this host for the leader's sync loops, and adds the source given to `stackd up`."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable, Container, Iterator, Set
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.content.archive import pack
from stackd.content.store import ContentStore
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.directories.local import LocalDirectories
from stackd.daemon.roles.directories.remote import ManagerCalls, RemoteDirectory
from stackd.daemon.roles.initial_source import InitialSourceRegistration, source_from_options
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.host_policy import EVERYTHING, HOST, variables_of
from stackd.engine.state.model import Source
from stackd.engine.state.sources.release_tags import tag_of
from stackd.engine.state.values import NodeState, Role, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.git.tag_selector import RunningTag, Tag
from stackd.gitops.snapshot import SnapshotProvider, SourceSnapshot
from stackd.gitops.sources.directory_source import DirectorySource
from stackd.gitops.sources.followed_tags import FindRunningTag
from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.manager.core.controller import Controller
from stackd.manager.core.faults import Work
from stackd.manager.core.lookup import node_name
from stackd.manager.core.source_secrets import unseal_credentials
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.sources.deciding.deployer import SourceDeployer, replicate_nothing
from stackd.manager.sources.promotion.commits import PromotedCommits
from stackd.manager.sources.watching.controller import SyncController
from stackd.manager.sources.watching.replaced_files import FindReplaced, ReplacedFiles
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.security.keys import RootKey
from stackd.spec.files import Packed, PackedFile
from stackd.spec.named_environment import NamedEnvironment


class MountedFileStore:
    """Packs the files from a git repository that its stacks bind-mount into an archive, and stores it by digest so that nodes
    can download it. Implements `gitops.mounted.Shelf`.
    """

    def __init__(self, store: ContentStore) -> None:
        self._store = store

    def has(self, digest: str) -> bool:
        return self._store.has(digest)

    def put(self, files: Iterator[PackedFile]) -> Packed:
        return Packed(*self._store.add(lambda into: pack(files, into)))


class HostLabelledOrigin:
    """Wraps the reader of a git repository or directory to add this manager's host name to its errors, because SSH keys, known
    hosts and networks differ by manager.
    """

    def __init__(self, host_name: Callable[[], str], origin: SnapshotProvider) -> None:
        self._host_name = host_name
        self._origin = origin

    async def snapshot(self) -> SourceSnapshot:
        try:
            return await self._origin.snapshot()
        except StackdError as exc:
            if not (host_name := self._host_name()):
                raise
            raise StackdError(exc.code, f"on {host_name}: {exc.message}", hint=exc.hint, retry=exc.retry) from exc

    async def changed(self) -> None:
        await self._origin.changed()

    async def close(self) -> None:
        await self._origin.close()


REGISTER_TIMEOUT_SECONDS = 10.0
"""Maximum time that the first deploy from a git repository or directory waits for the leader's own agent to register. Without a
node, all tasks would briefly be pending.
"""

MIRRORS = "git"
"""Subdirectory of the data directory that holds a mirror of each git repository that the cluster deploys from."""


class SourceController(SyncController):
    """The controller of sources, with this host's mirrors and directories. Call `attach` before it runs."""

    def __init__(self, options: UpOptions, node_id: NodeId, key: RootKey, clock: Clock) -> None:
        super().__init__(clock)
        self.naming = InitialSourceRegistration(source_from_options(options, node_id))
        self.directories = LocalDirectories(options.data_dir, options.data_dir / MIRRORS, key)
        self._calls: ManagerCalls | None = None
        self._options = options
        self._node_id = node_id
        self._key = key
        self._contents: ContentReplicator | None = None
        self._tags: TagResolver | None = None
        self._paths: PathInspector | None = None
        self._refusals: asyncio.Queue[StackdError] = asyncio.Queue()
        self.controller = Controller("sources", self.run)

    def attach(
        self,
        writer: Writer,
        contents: ContentReplicator | None = None,
        tags: TagResolver | None = None,
        paths: PathInspector | None = None,
    ) -> None:
        """Supply the parts that are created after the controller. Without `contents`, stacks cannot mount files."""
        self._contents = contents
        self._tags = tags
        self._paths = paths
        self.follow(writer)

    def connect(self, calls: ManagerCalls) -> None:
        """Supply the client for the directories of other managers."""
        self._calls = calls

    async def run(self) -> None:
        """Add the source given to `stackd up`, and then poll all sources."""
        await self._wait_for_agent(self._writer)
        try:
            await self.naming.record(self._writer)
        except StackdError as error:
            self._refusals.put_nowait(error)
            return
        await super().run()

    async def raise_if_refused(self) -> None:
        """Raise the cluster's error if it refused the git or directory source given to `stackd up`. Retrying cannot help."""
        raise await self._refusals.get()

    def create_watcher(self, source: Source) -> SourceWatcher:
        replicate = self._contents.replicate if self._contents is not None else replicate_nothing
        deployer = SourceDeployer(self._writer, self._key, replicate, self._tags, paths=self._paths)
        mounted = None
        if source.kind is SourceKind.DIRECTORY:
            mounted = ReplacedFiles(self._writer, source.name, Path(source.location), self._replacement_finder(source))
        origin = self._open(source)
        listed_tags = origin.listed_tags if isinstance(origin, GitSource) else None
        if not self._is_remote(source):
            origin = HostLabelledOrigin(self._host_name, origin)
        return SourceWatcher(source.name, origin, deployer, self._clock, mounted, listed_tags)

    def open_reader(self, source: Source, mirror: str = "") -> SnapshotProvider:
        """Return a new reader of a source. `mirror` names a second mirror of a git repository. Raises StackdError."""
        if source.kind is SourceKind.GIT:
            return open_repository(
                source,
                self._options,
                self._key,
                self._contents,
                mirror,
                lambda: self._running_tag(source),
                lambda: len(self._writer.view.stacks),
            )
        if self._is_remote(source):
            return DirectorySource(self._remote(source))
        return DirectorySource(self.directories.watch(source))

    async def remove_mirrors(self, kept: Set[str]) -> None:
        await asyncio.to_thread(_remove_stale_mirrors, self._options.data_dir / MIRRORS, kept)

    def _running_tag(self, source: Source) -> RunningTag | None:
        view = self._writer.view
        latest = latest_revision(view, source.name)
        if latest is None:
            return None
        tag = tag_of(view, source.name, latest.label)
        return RunningTag(source.name, Tag(tag, latest.label)) if tag else None

    def _is_remote(self, source: Source) -> bool:
        """Return True for a directory that may be on another node. The same path here may have other files."""
        if source.kind is not SourceKind.DIRECTORY:
            return False
        if not source.node:  # the first release didn't record it
            return _count_managers(self._writer.view) > 1
        return source.node != self._node_id

    def _remote(self, source: Source) -> RemoteDirectory:
        return RemoteDirectory(source, self._writer, self._calls, self.directories.label_key)

    def _replacement_finder(self, source: Source) -> FindReplaced:
        if self._is_remote(source):
            return self._remote(source).find_replaced
        return self.directories.inodes(source).find_replaced

    def _open(self, source: Source) -> SnapshotProvider:
        try:
            origin = self.open_reader(source)
        except StackdError as error:  # an unusable source must not block other sources or the daemon
            return UnreadableOrigin(error)
        except Exception as error:
            why = self._writer.faults.record(Work("source", f"open source {source.name}", source.name), error)
            return UnreadableOrigin(StackdError("source.failed", f"failed to read the source: {why}"))
        if source.after and isinstance(origin, GitSource):
            return PromotedCommits(source.name, origin, self._writer, source.interval_ns or self._options.interval_ns)
        return origin

    def _host_name(self) -> str:
        """Return this host's name for errors that may be specific to it, or "" if it is the only manager."""
        view = self._writer.view
        return node_name(view, self._node_id) if _count_managers(view) > 1 else ""

    async def _wait_for_agent(self, writer: Writer) -> None:
        try:
            async with asyncio.timeout(REGISTER_TIMEOUT_SECONDS):
                while not _is_ready(writer, self._node_id):
                    await writer.applied.wait_past(writer.applied.index)
        except TimeoutError:
            pass  # other nodes can run the tasks


def _remove_stale_mirrors(home: Path, sources: Container[str]) -> None:
    """Delete the local git mirrors in `home` of repositories that the cluster no longer deploys from, which are those not in
    `sources`.
    """
    for mirror in home.iterdir() if home.is_dir() else ():
        if mirror.name not in sources:
            shutil.rmtree(mirror, ignore_errors=True)


def _is_ready(writer: Writer, node_id: NodeId) -> bool:
    status = writer.view.node_statuses.get(node_id)
    return status is not None and status.state is NodeState.READY


def _count_managers(view: View) -> int:
    return sum(node.role is Role.MANAGER for node in view.nodes.values())


class UnreadableOrigin:
    """Placeholder reader for a git or directory source that this node cannot read. Every poll raises the same error."""

    def __init__(self, why: StackdError) -> None:
        self._error = why

    async def snapshot(self) -> SourceSnapshot:
        raise self._error.with_traceback(None)

    async def changed(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass


def open_repository(
    source: Source,
    options: UpOptions,
    key: RootKey,
    contents: ContentReplicator | None = None,
    mirror: str = "",
    find_running_tag: FindRunningTag = lambda: None,
    count_stacks: Callable[[], int] | None = None,
) -> GitSource:
    location = GitLocation(
        url=source.location,
        ref=source.ref,
        path=source.path,
        interval_ns=source.interval_ns or options.interval_ns,
        allow_local=True,
        signers=source.signers,
        manages_cluster=source.manages_cluster,
    )
    allowed = EVERYTHING if source.allowed is None else source.allowed
    named = variables_of(set(allowed) - {HOST}, os.environ)
    variables = variables_of(allowed, os.environ)
    if source.preview_of is not None:
        variables = named = source.preview_of.variables
    return GitSource(
        location,
        home=options.data_dir / MIRRORS / source.name / mirror,
        environment=variables,
        allowed_variables=named,
        credentials=unseal_credentials(source, key),
        mount_store=MountedFileStore(contents.store) if contents is not None else None,
        find_running_tag=find_running_tag,
        count_stacks=count_stacks,
        named_environment=NamedEnvironment(source.environment, source.suffix),
    )
