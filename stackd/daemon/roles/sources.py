"""The sources a node follows while it leads: what `up` named, else what the cluster knows; and how they reach the writer."""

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
from stackd.daemon.roles.initial_source import Naming, asked_source
from stackd.engine.admit.inputs import SuspendSource
from stackd.engine.state.model import Source
from stackd.engine.state.policy import EVERYTHING, HOST, variables_of
from stackd.engine.state.values import SYSTEM, NodeState, Role, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.runner import Origin, SourceRunner, Sources
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.source_git import GitLocation, GitSource
from stackd.manager.core.controller import Controller
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import Tags
from stackd.manager.images.content_replicator import Contents
from stackd.manager.sources.deployer import Proposals
from stackd.manager.sources.handlers import opened_credentials
from stackd.security.keys import RootKey
from stackd.spec.files import Packed, PackedFile
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)


class ContentShelf:
    """Keeps what stacks from git mount, for the nodes. Implements `gitops.mounted.Shelf`."""

    def __init__(self, store: ContentStore) -> None:
        self._store = store

    def has(self, digest: str) -> bool:
        return self._store.has(digest)

    def put(self, files: Iterator[PackedFile]) -> Packed:
        return Packed(*self._store.add(lambda into: pack(files, into)))


class SeenFrom:
    """An origin whose errors say which host they were met on: keys, known hosts and networks differ between managers."""

    def __init__(self, place: Callable[[], str], origin: Origin) -> None:
        self._place = place
        self._origin = origin

    async def snapshot(self) -> SourceSnapshot:
        try:
            return await self._origin.snapshot()
        except StackdError as exc:
            if not (place := self._place()):
                raise
            raise StackdError(exc.code, f"on {place}: {exc.message}", hint=exc.hint, retry=exc.retry) from exc

    async def changed(self) -> None:
        await self._origin.changed()

    async def close(self) -> None:
        await self._origin.close()


REGISTER_SECONDS = 10.0
"""How long the first look waits for the leader's own agent: without any node every task would be unplaced for a moment."""

BEGIN_SECONDS = REGISTER_SECONDS + 5.0
"""How long a look that somebody asks for waits until the sources are followed at all."""


RESUME_SECONDS = 1.0
"""How long after its time a suspended source may be resumed: a full disk doesn't make this a busy loop."""

MIRRORS = "git"
"""Below the data directory: a folder for each git source."""


class Following:
    """Controller that runs a poller for each source on the leader. Implements `SourceControl` for the sync handlers.

    Call `attach` before the controller runs.
    """

    def __init__(self, options: UpOptions, node_id: NodeId, key: RootKey, clock: Clock) -> None:
        self.naming = Naming(asked_source(options, node_id))
        self._options = options
        self._node_id = node_id
        self._key = key
        self._clock = clock
        self._writer: Writer | None = None
        self._contents: Contents | None = None
        self._tags: Tags | None = None
        self._sources = Sources()
        self._followed: dict[str, Source] = {}
        self._level = 0
        self._turn = asyncio.Lock()
        self._has_begun = asyncio.Event()
        self._is_over = False
        self._refusals: asyncio.Queue[StackdError] = asyncio.Queue()
        self.controller = Controller("sources", self.run)

    def attach(self, writer: Writer, contents: Contents | None = None, tags: Tags | None = None) -> None:
        self._writer, self._contents, self._tags = writer, contents, tags

    async def run(self) -> None:
        """Follow what the cluster knows, and what it comes to know, until cancelled or stopped."""
        assert self._writer is not None
        writer = self._writer
        await self._wait_for_agent(writer)
        try:
            await self.naming.record(writer)
        except StackdError as error:
            self._refusals.put_nowait(error)
            return
        if self._is_over:
            return
        self._sources, self._followed = Sources(), {}
        try:
            async with asyncio.TaskGroup() as group:
                running = group.create_task(self._sources.run(), name="sources")
                while not running.done():
                    seen = writer.applied.index
                    await self._catch_up(writer)
                    self._has_begun.set()
                    await self._resume_due(writer)
                    await self._until_news(writer, seen, running)
        finally:
            self._has_begun.clear()
            self._sources = Sources()

    async def raise_if_refused(self) -> None:
        """Raise the error if the cluster refuses the source named on the command line. Retrying cannot help."""
        raise await self._refusals.get()

    async def _catch_up(self, writer: Writer) -> None:
        """Follow exactly what the cluster knows by now."""
        async with self._turn:
            wanted = {source.name: source for source in followed_sources(writer.view)}
            level = writer.view.cluster.feature_level if writer.view.cluster is not None else 0
            if (wanted, level) == (self._followed, self._level) and self._has_begun.is_set():
                return
            is_upgraded, self._level = level != self._level, level  # then more can be stored of each look
            for name in [name for name, source in self._followed.items() if is_upgraded or wanted.get(name) != source]:
                await self._sources.drop(name)
                del self._followed[name]
            for name, source in wanted.items():
                if name not in self._followed:
                    self._followed[name] = source
                    runner = runner_of(
                        source,
                        self._options,
                        writer,
                        self._key,
                        self._clock,
                        self._node_id,
                        contents=self._contents,
                        tags=self._tags,
                    )
                    self._sources.follow(runner)
            await asyncio.to_thread(
                _forget_mirrors, self._options.data_dir / MIRRORS, {one.name for one in writer.view.sources.values()}
            )

    async def _resume_due(self, writer: Writer) -> None:
        """Go on with the sources that were suspended until now. What can't be stored is tried again."""
        now = self._clock.now()
        for name in [name for name, until in _suspended(writer.view).items() if until <= now]:
            try:
                await writer.submit(SuspendSource(name=name, principal=SYSTEM, resume=True))
            except StackdError as error:
                log.info("source not resumed yet: source=%s code=%s", name, error.code)

    async def _until_news(self, writer: Writer, seen: int, running: asyncio.Task[None]) -> None:
        """Return when more entries than `seen` were applied, when a source is to be resumed, or when nothing is followed any
        more."""
        due = min(_suspended(writer.view).values(), default=None)
        seconds = None if due is None else max(RESUME_SECONDS, (due - self._clock.now()) / SECOND)
        news = asyncio.ensure_future(writer.applied.wait_past(seen))
        try:
            await asyncio.wait((news, running), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            news.cancel()

    async def sync_now(self, source: str, *, approve_prune: bool, adopt: bool, insist: bool) -> None:
        """Raises Refused("source.suspended"), or as `Sources.sync_now` does."""
        assert self._writer is not None
        known = self._writer.view.sources.get(source)
        if known is not None and known.suspension is not None:
            raise Refused("source.suspended", f'source "{source}" is suspended', hint=f"`stackd source resume {source}`")
        if not await wait_event(self._has_begun, BEGIN_SECONDS):
            raise Unavailable("source.starting", "this manager doesn't follow the sources yet", hint="try again")
        await self._catch_up(self._writer)
        await self._sources.sync_now(source, approve_prune=approve_prune, adopt=adopt, insist=insist)

    def last_looks(self) -> Mapping[str, Instant]:
        return self._sources.last_looks()

    async def stop_sources(self) -> None:
        self._is_over = True
        await self._sources.stop()

    async def _wait_for_agent(self, writer: Writer) -> None:
        try:
            async with asyncio.timeout(REGISTER_SECONDS):
                while not _is_ready(writer, self._node_id):
                    await writer.applied.wait_past(writer.applied.index)
        except TimeoutError:
            pass  # other nodes can do without


def followed_sources(view: View) -> list[Source]:
    """The sources that aren't suspended, with what makes each another one to follow, and git ones with the list that binds
    them."""
    allowed = view.cluster.allowed if view.cluster is not None else EVERYTHING
    bound = [
        msgspec.structs.replace(source, allowed=allowed) if source.kind is SourceKind.GIT and source.allowed is None else source
        for source in view.sources.values()
        if source.suspension is None
    ]
    bound = [msgspec.structs.replace(source, moved=False, hold=None) for source in bound]
    return sorted(bound, key=lambda source: source.name)


def _forget_mirrors(home: Path, sources: Container[str]) -> None:
    """Remove what is left of sources that nobody follows any more."""
    for mirror in home.iterdir() if home.is_dir() else ():
        if mirror.name not in sources:
            shutil.rmtree(mirror, ignore_errors=True)


def _suspended(view: View) -> dict[str, Instant]:
    """The sources that are to be resumed at a time."""
    suspended = ((source.name, source.suspension) for source in view.sources.values())
    return {name: suspension.until for name, suspension in suspended if suspension is not None and suspension.until}


def _is_ready(writer: Writer, node_id: NodeId) -> bool:
    status = writer.view.node_statuses.get(node_id)
    return status is not None and status.state is NodeState.READY


def runner_of(
    source: Source,
    options: UpOptions,
    writer: Writer,
    key: RootKey,
    clock: Clock,
    node: NodeId,
    *,
    contents: Contents | None = None,
    tags: Tags | None = None,
) -> SourceRunner:
    """What follows a source on a node. `contents` takes what stacks mount; None: they can't mount anything. `tags` knows
    images."""

    def place() -> str:
        """What people call this host, "" where it is the only manager: the next leader may fare better or worse."""
        return node_name(writer.view, node) if _managers(writer.view) > 1 else ""

    try:
        origin = _origin_on(node, source, options, writer, key, contents)
    except StackdError as error:  # one that can't be followed at all keeps neither the others nor the daemon from their work
        origin = Nowhere(error)
    proposals = Proposals(writer, key, contents.secure, tags) if contents is not None else Proposals(writer, key, tags=tags)
    return SourceRunner(source.name, SeenFrom(place, origin), proposals, clock)


def _managers(view: View) -> int:
    return sum(node.role is Role.MANAGER for node in view.nodes.values())


def _origin_on(
    node: NodeId, source: Source, options: UpOptions, writer: Writer, key: RootKey, contents: Contents | None
) -> Origin:
    """A directory is followed where it was named, and nowhere else: under the same path another node may have an old copy."""
    if source.kind is SourceKind.DIRECTORY and source.node != node and (source.node or _managers(writer.view) > 1):
        return Nowhere(_elsewhere(source.location, node_name(writer.view, source.node) if source.node else ""))
    return origin_of(source, options, key, contents)


def _elsewhere(path: str, owner: str) -> StackdError:
    """A directory of another node: it can't be read here, so nothing comes of it."""
    why = f"the directory {path} belongs to {owner or 'a manager that nobody knows'}, which doesn't lead"
    hint = "run `stackd up` with it on the manager that leads, or follow a git repository, which every manager can read"
    return StackdError("source.elsewhere", why, hint=hint)


class Nowhere:
    """A source that this node can't read, for the reason that it gives at each look."""

    def __init__(self, why: StackdError) -> None:
        self._why = why

    async def snapshot(self) -> SourceSnapshot:
        raise self._why

    async def changed(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass


def origin_of(source: Source, options: UpOptions, key: RootKey, contents: Contents | None = None) -> Origin:
    if source.kind is SourceKind.GIT:
        location = GitLocation(
            url=source.location,
            ref=source.ref,
            path=source.path,
            interval_ns=source.interval_ns or options.interval_ns,
            allow_local=True,
            signers=source.signers,
        )
        allowed = EVERYTHING if source.allowed is None else source.allowed
        named = variables_of(set(allowed) - {HOST}, os.environ)
        return GitSource(
            location,
            home=options.data_dir / MIRRORS / source.name,
            environment=variables_of(allowed, os.environ),
            named=named,
            credentials=opened_credentials(source, key),
            shelf=ContentShelf(contents.store) if contents is not None else None,
        )
    from stackd.gitops.source_dir import DirectorySource  # watchdog, which a git source doesn't need

    return DirectorySource(
        Path(source.location),
        environment=os.environ,
        key=key.name_secret(b"labels of directory sources").encode(),
        exclude=(options.data_dir,),
    )
