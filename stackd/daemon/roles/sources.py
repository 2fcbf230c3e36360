"""Polling of git and directory sources on the leader, including the source given to `stackd up`."""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from collections.abc import Callable, Container, Iterator, Mapping
from pathlib import Path

import msgspec

from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Clock, Instant
from stackd.content.archive import pack
from stackd.content.store import ContentStore
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.initial_source import InitialSourceRegistration, source_from_options
from stackd.engine.admit.inputs import SuspendSource
from stackd.engine.admit.precondition import Precondition
from stackd.engine.state.builds import Build
from stackd.engine.state.declared_entries import managing_source
from stackd.engine.state.host_policy import EVERYTHING, HOST, variables_of
from stackd.engine.state.model import Source
from stackd.engine.state.promotion import revisions_of
from stackd.engine.state.store import Changes
from stackd.engine.state.values import SYSTEM, NodeState, Role, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.git_source import GitLocation, GitSource
from stackd.gitops.runner import SnapshotProvider, SourceRunner, SourceRunners
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.controller import Controller
from stackd.manager.core.faults import Work
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.sources.deployer import SourceDeployer
from stackd.manager.sources.handlers import unseal_credentials
from stackd.manager.sources.promotion import PromotedCommits
from stackd.manager.sources.replaced_files import ReplacedFiles
from stackd.security.keys import RootKey
from stackd.spec.files import Packed, PackedFile
from stackd.spec.named_environment import NamedEnvironment
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)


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

START_TIMEOUT_SECONDS = REGISTER_TIMEOUT_SECONDS + 5.0
"""Maximum time that a user's sync request waits for a new leader to start polling the git repositories and directories that it
deploys from.
"""


RESUME_SECONDS = 1.0
"""Minimum delay between attempts to record that a git repository's timed pause in deployments has ended, so that a full disk
does not cause a busy loop.
"""

MIRRORS = "git"
"""Subdirectory of the data directory that holds a mirror of each git repository that the cluster deploys from."""


class SourceController:
    """Runs on the leader, and keeps a poller running for each git repository or directory that the cluster deploys from. It
    also serves users' requests to sync now.

    Call `attach` before the controller runs.
    """

    def __init__(self, options: UpOptions, node_id: NodeId, key: RootKey, clock: Clock) -> None:
        self.naming = InitialSourceRegistration(source_from_options(options, node_id))
        self._options = options
        self._node_id = node_id
        self._key = key
        self._clock = clock
        self._writer: Writer | None = None
        self._contents: ContentReplicator | None = None
        self._tags: TagResolver | None = None
        self._sources = SourceRunners()
        self._polled: dict[str, Source] = {}
        self._level = 0
        self._lock = asyncio.Lock()
        self._started = asyncio.Event()
        self._is_stopped = False
        self._refusals: asyncio.Queue[StackdError] = asyncio.Queue()
        self.controller = Controller("sources", self.run)

    def attach(self, writer: Writer, contents: ContentReplicator | None = None, tags: TagResolver | None = None) -> None:
        self._writer, self._contents, self._tags = writer, contents, tags
        writer.listen(self._notice_builds)

    def _notice_builds(self, changes: Changes) -> None:
        for row in changes.puts:
            if isinstance(row, Build) and row.is_current and row.images:
                self._sources.wake(row.source)

    async def run(self) -> None:
        """Keep a poller running for each git or directory source in the cluster state, until cancelled or stopped."""
        assert self._writer is not None
        writer = self._writer
        await self._wait_for_agent(writer)
        try:
            await self.naming.record(writer)
        except StackdError as error:
            self._refusals.put_nowait(error)
            return
        if self._is_stopped:
            return
        self._sources, self._polled = SourceRunners(), {}
        try:
            async with asyncio.TaskGroup() as group:
                running = group.create_task(self._sources.run(), name="sources")
                while not running.done():
                    seen = writer.applied.index
                    await self._reconcile_pollers(writer)
                    self._started.set()
                    await self._resume_due(writer)
                    await self._wait_for_change(writer, seen, running)
        finally:
            self._started.clear()
            self._sources = SourceRunners()

    async def raise_if_refused(self) -> None:
        """Raise the cluster's error if it refused the git or directory source given to `stackd up`. Retrying cannot help."""
        raise await self._refusals.get()

    async def _reconcile_pollers(self, writer: Writer) -> None:
        """Start and stop pollers so that each active git or directory source in the cluster state has one."""
        async with self._lock:
            wanted = {source.name: source for source in active_sources(writer.view)}
            level = writer.view.cluster.feature_level if writer.view.cluster is not None else 0
            if (wanted, level) == (self._polled, self._level) and self._started.is_set():
                return
            is_upgraded, self._level = level != self._level, level  # a higher level stores more of each poll
            for name in [name for name, source in self._polled.items() if is_upgraded or wanted.get(name) != source]:
                await self._sources.remove(name)
                del self._polled[name]
            for name, source in wanted.items():
                if name not in self._polled:
                    self._polled[name] = source
                    runner = create_runner(
                        source,
                        self._options,
                        writer,
                        self._key,
                        self._clock,
                        self._node_id,
                        contents=self._contents,
                        tags=self._tags,
                    )
                    self._sources.add(runner)
            await asyncio.to_thread(
                _remove_stale_mirrors, self._options.data_dir / MIRRORS, {one.name for one in writer.view.sources.values()}
            )

    async def _resume_due(self, writer: Writer) -> None:
        """Resume syncing the git or directory sources whose suspension has expired. A failed write is retried on the next
        pass.
        """
        now = self._clock.now()
        for name in [name for name, until in _resume_times(writer.view).items() if until <= now]:
            try:
                await writer.submit(SuspendSource(name=name, principal=SYSTEM, resume=True))
            except StackdError as error:
                log.info("failed to resume source: source=%s code=%s", name, error.code)

    async def _wait_for_change(self, writer: Writer, seen: int, running: asyncio.Task[None]) -> None:
        """Wait until the pollers of git repositories may need updating: a Raft entry after index `seen` is applied, a
        repository's timed pause ends, or the polling task `running` stops.
        """
        due = min(_resume_times(writer.view).values(), default=None)
        seconds = None if due is None else max(RESUME_SECONDS, (due - self._clock.now()) / SECOND)
        changed = asyncio.ensure_future(writer.applied.wait_past(seen))
        try:
            await asyncio.wait((changed, running), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            changed.cancel()

    async def sync_now(
        self,
        source: str,
        *,
        approve_prune: bool,
        adopt: bool,
        takes_volumes: bool = False,
        insist: bool,
        abandoned: tuple[str, ...] = (),
        precondition: Precondition | None = None,
    ) -> None:
        """Check the git repository or directory `source` for changes now, and deploy them. Raises Refused("source.suspended")
        if a user has paused it, or the errors of `SourceRunners.sync_now`.
        """
        assert self._writer is not None
        known = self._writer.view.sources.get(source)
        if known is not None and known.suspension is not None:
            raise Refused("source.suspended", f'source "{source}" is suspended', hint=f"run `stackd source resume {source}`")
        if not await wait_event(self._started, START_TIMEOUT_SECONDS):
            raise Unavailable(
                "source.starting", "this manager has not started polling git and directory sources yet", hint="try again"
            )
        earlier = {row.id for row in revisions_of(self._writer.view, source)}
        for may_repeat in (managing_source(self._writer.view) is not None, False):
            await self._reconcile_pollers(self._writer)
            try:
                return await self._sources.sync_now(
                    source,
                    approve_prune=approve_prune,
                    adopt=adopt,
                    takes_volumes=takes_volumes,
                    force=insist,
                    abandoned=abandoned,
                    precondition=precondition,
                )
            except Unavailable as error:  # a cluster file that changes the allowlist restarts its own poller
                if error.code != "source.changing" or not may_repeat:
                    raise
            deployed = {row.label for row in revisions_of(self._writer.view, source) if row.id not in earlier}
            if precondition is not None and precondition.commit in deployed:
                break  # the plan has been carried out, so a repetition would find it stale
        return None

    def last_snapshot(self, source: str) -> SourceSnapshot | None:
        return self._sources.last_snapshot(source)

    def last_polls(self) -> Mapping[str, Instant]:
        return self._sources.last_polls()

    async def stop_sources(self) -> None:
        self._is_stopped = True
        await self._sources.stop()

    async def _wait_for_agent(self, writer: Writer) -> None:
        try:
            async with asyncio.timeout(REGISTER_TIMEOUT_SECONDS):
                while not _is_ready(writer, self._node_id):
                    await writer.applied.wait_past(writer.applied.index)
        except TimeoutError:
            pass  # other nodes can run the tasks


def active_sources(view: View) -> list[Source]:
    """Return the git repositories and directories to poll for stack files, leaving out the suspended ones.

    The records are normalized, so that any difference from an earlier result means that the poller must be restarted. A
    repository without its own list of allowed host paths gets the cluster's.
    """
    bound = [with_allowlist(view, source) for source in view.sources.values() if source.suspension is None]
    bound = [msgspec.structs.replace(source, moved=False, hold=None, held_stacks=(), approved_content=None) for source in bound]
    return sorted(bound, key=lambda source: source.name)


def with_allowlist(view: View, source: Source) -> Source:
    """Return a git source with the cluster's list of allowed host access, if it has none of its own."""
    allowed = view.cluster.allowed if view.cluster is not None else EVERYTHING
    return (
        msgspec.structs.replace(source, allowed=allowed) if source.kind is SourceKind.GIT and source.allowed is None else source
    )


def _remove_stale_mirrors(home: Path, sources: Container[str]) -> None:
    """Delete the local git mirrors in `home` of repositories that the cluster no longer deploys from, which are those not in
    `sources`.
    """
    for mirror in home.iterdir() if home.is_dir() else ():
        if mirror.name not in sources:
            shutil.rmtree(mirror, ignore_errors=True)


def _resume_times(view: View) -> dict[str, Instant]:
    """Return the time at which syncing resumes for each git or directory source that is suspended temporarily."""
    suspended = ((source.name, source.suspension) for source in view.sources.values())
    return {name: suspension.until for name, suspension in suspended if suspension is not None and suspension.until}


def _is_ready(writer: Writer, node_id: NodeId) -> bool:
    status = writer.view.node_statuses.get(node_id)
    return status is not None and status.state is NodeState.READY


def create_runner(
    source: Source,
    options: UpOptions,
    writer: Writer,
    key: RootKey,
    clock: Clock,
    node: NodeId,
    *,
    contents: ContentReplicator | None = None,
    tags: TagResolver | None = None,
) -> SourceRunner:
    """Create the poller that watches a git repository or directory from this node, and deploys the stacks in it.

    `contents` stores the files that stacks mount; with None, stacks cannot mount files. `tags` resolves image tags.
    """

    def host_name() -> str:
        """Return this host's name for git sync errors, which may be specific to this manager, or "" if it is the only
        manager.
        """
        return node_name(writer.view, node) if _count_managers(writer.view) > 1 else ""

    try:
        origin = origin_on(node, source, options, writer, key, contents)
    except StackdError as error:  # an unusable source must not block other sources or the daemon
        origin = UnreadableOrigin(error)
    except Exception as error:
        why = writer.faults.record(Work("source", f"open source {source.name}", source.name), error)
        origin = UnreadableOrigin(StackdError("source.failed", f"failed to read the source: {why}"))
    if source.after and isinstance(origin, GitSource):
        origin = PromotedCommits(source.name, origin, writer, source.interval_ns or options.interval_ns)
    proposals = (
        SourceDeployer(writer, key, contents.replicate, tags)
        if contents is not None
        else SourceDeployer(writer, key, tags=tags)
    )
    record = options.data_dir / MIRRORS / source.name / "mounted-files.json"
    mounted = ReplacedFiles(writer, source.name, Path(source.location), record) if source.kind is SourceKind.DIRECTORY else None
    return SourceRunner(source.name, HostLabelledOrigin(host_name, origin), proposals, clock, mounted)


def _count_managers(view: View) -> int:
    return sum(node.role is Role.MANAGER for node in view.nodes.values())


def origin_on(
    node: NodeId,
    source: Source,
    options: UpOptions,
    writer: Writer,
    key: RootKey,
    contents: ContentReplicator | None,
    mirror: str = "",
) -> SnapshotProvider:
    """Return the object that reads stack files from a git repository or directory. A directory can be read only on the node
    that added it, because other nodes may have stale copies; elsewhere, every read fails. `mirror` names a second
    mirror of a git repository.
    """
    if source.kind is SourceKind.DIRECTORY and source.node != node and (source.node or _count_managers(writer.view) > 1):
        return UnreadableOrigin(
            _remote_directory_error(source.location, node_name(writer.view, source.node) if source.node else "")
        )
    return create_origin(source, options, key, contents, mirror)


def _remote_directory_error(path: str, owner: str) -> StackdError:
    """Return the error for a directory of stack files that the leader can't deploy from, because it is on another node,
    `owner`.
    """
    why = f"cannot read directory {path}: it is on {owner or 'an unknown manager'}, which is not the leader"
    hint = "run `stackd up` with this directory on the leader, or use a git repository, which every manager can read"
    return StackdError("source.elsewhere", why, hint=hint)


class UnreadableOrigin:
    """Placeholder reader for a git or directory source that this node cannot read. Every poll raises the same error."""

    def __init__(self, why: StackdError) -> None:
        self._error = why

    async def snapshot(self) -> SourceSnapshot:
        raise self._error

    async def changed(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass


def create_origin(
    source: Source, options: UpOptions, key: RootKey, contents: ContentReplicator | None = None, mirror: str = ""
) -> SnapshotProvider:
    if source.kind is SourceKind.GIT:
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
        return GitSource(
            location,
            home=options.data_dir / MIRRORS / source.name / mirror,
            environment=variables_of(allowed, os.environ),
            allowed_variables=named,
            credentials=unseal_credentials(source, key),
            mount_store=MountedFileStore(contents.store) if contents is not None else None,
            new_names=source.new_names,
            named_environment=NamedEnvironment(source.environment, source.suffix),
        )
    from stackd.gitops.directory_source import DirectorySource  # lazy: git sources don't need watchdog

    return DirectorySource(
        Path(source.location),
        environment=os.environ,
        key=key.secret_digest(b"labels of directory sources").encode(),
        exclude=(options.data_dir,),
        new_names=source.new_names,
    )
