"""The life of one build on a node: receive its files, run Docker, offer the image, and clean up."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from stackd.agent.builds.export import ExportedImage, LayerDigests, export_image
from stackd.agent.builds.guard import DiskFull, HostGuard
from stackd.agent.builds.logs import BuildLogs
from stackd.agent.builds.room import MIN_GAIN_BYTES, clear_room, prepare_room
from stackd.agent.builds.upkeep import trim_cache, use_folder
from stackd.agent.executor.docker.images import DockerImages
from stackd.api.agent.builds import WATCH_SECONDS, BeginBuild, BuildPhase, BuildReport, FilePiece, SendFiles
from stackd.base.errors import StackdError
from stackd.base.records import Pairs, decoder
from stackd.builds.client import check_client, client_environment
from stackd.builds.existing_images import existing_images
from stackd.builds.folder import BuildFolder, ContextFile
from stackd.builds.image_build import BuildPlan, ImageBuild
from stackd.builds.node_logins import MAX_CHECKED_IMAGES, BuildLogins, with_node_logins
from stackd.builds.preview_build import PreviewBuild
from stackd.images.logins import registry_of
from stackd.spec.builds.dockerfile import fetched_images, frontend_of
from stackd.util.retry import first_of, wait_event
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

TIMEOUT_SECONDS = 3600.0
"""Time for which Docker may work on one build."""

ABANDONED_SECONDS = 300.0
"""Time without a step from any leader after which a build ends."""

GUARD_SECONDS = 0.1
"""Interval between two looks at the host's free memory and disk space."""

KEPT_LINES = 500
"""Lines of output that are kept for the leader. It misses some only if Docker writes more between two of its requests."""

_decode_files = decoder(tuple[ContextFile, ...]).decode


@dataclass
class Workshop:
    """The things that the builds of a node share. A build holds `turn` until it has cleaned up."""

    images: DockerImages
    engine_address: str
    directory: Path
    logs: BuildLogs
    layer_digests: LayerDigests = field(default_factory=LayerDigests)
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    def room_bytes(self) -> int:
        """Return the free space for builds, or 0 if it can't be measured."""
        try:
            return self.guard().room_bytes()
        except OSError:
            return 0

    def guard(self) -> HostGuard:
        self.directory.mkdir(mode=0o700, exist_ok=True)
        return HostGuard(self.directory, self.images.data_root, image_root=self.images.image_root)


class NodeBuild:
    """One build. `run` does the work, and the other methods answer the leader meanwhile."""

    def __init__(self, order: BeginBuild, workshop: Workshop) -> None:
        self.phase = BuildPhase.RECEIVING
        self._order = order
        self._workshop = workshop
        self._loop = asyncio.get_running_loop()
        self._run_id = secrets.token_hex(8)
        self._files: Sequence[ContextFile] = ()
        self._missing: Sequence[int] = ()
        self._batches: asyncio.Queue[SendFiles] = asyncio.Queue()
        self._lines: deque[str] = deque(maxlen=KEPT_LINES)
        self._line_count = 0
        self._deadline = 0.0
        self._room_bytes = workshop.room_bytes()
        self._base_digests: Pairs = ()
        self._missing_bases: tuple[str, ...] = ()
        self._has_gained_room = False
        self._image: ExportedImage | None = None
        self._error: StackdError | None = None
        self._wants_files = asyncio.Event()
        """Set unless files are being written."""
        self._changed = asyncio.Event()
        self._asked = asyncio.Event()
        self._ended = asyncio.Event()

    @property
    def is_ended(self) -> bool:
        return self._ended.is_set()

    def end(self) -> None:
        self._ended.set()

    async def wait_until_begun(self) -> BuildReport:
        """Return the files that the build lacks, once its folder is ready."""
        self._asked.set()
        await self._wants_files.wait()
        return self._report(missing=tuple(self._missing))

    async def receive(self, batch: SendFiles) -> BuildReport:
        """Hand over some files, and return once they are written."""
        self._asked.set()
        if self.phase is BuildPhase.RECEIVING:
            self._wants_files.clear()
            self._batches.put_nowait(batch)
            await self._wants_files.wait()
        return self._report()

    async def watch(self, first_line: int) -> BuildReport:
        """Return the output from `first_line` on, as soon as there is any or the build is over."""
        self._asked.set()
        if self.phase is BuildPhase.RUNNING and first_line >= self._line_count:
            self._changed.clear()
            await wait_event(self._changed, WATCH_SECONDS)
        first_kept = self._line_count - len(self._lines)
        return self._report(lines=tuple(self._lines)[max(first_line - first_kept, 0) :])

    async def read(self, digest: str, offset: int) -> BuildReport:
        """Return a piece of the image. Raises StackdError or OSError."""
        self._asked.set()
        if self._image is None:
            return self._report()
        try:
            data = await asyncio.to_thread(self._image.read, digest, offset)
        except DiskFull as error:
            self._error = error
            self._enter(BuildPhase.FAILED)
            return self._report()
        except ValueError, OSError:
            if self.is_ended:  # its files were closed meanwhile
                return BuildReport()
            raise
        return BuildReport(phase=self.phase, data=data)

    def _report(self, *, missing: tuple[int, ...] = (), lines: tuple[str, ...] = ()) -> BuildReport:
        if self.is_ended:
            return BuildReport()
        return BuildReport(
            phase=self.phase,
            run=self._run_id,
            missing=missing,
            lines=lines,
            next_line=self._line_count,
            base_digests=self._base_digests,
            contents=self._image.contents if self._image else (),
            error=self._error.message if self._error else "",
            hint=(self._error.hint or "") if self._error else "",
            code=self._error.code if self._error else "",
            missing_bases=self._missing_bases,
            room_bytes=self._room_bytes,
            has_gained_room=self._has_gained_room,
            is_data_disk_full=isinstance(self._error, DiskFull) and self._error.is_data_disk,
        )

    async def run(self) -> None:
        """Build, and keep the result until the leader ends the build or forgets it. Raises nothing."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._end_if_abandoned())
            async with self._workshop.turn:
                with ExitStack() as resources:
                    await self._build_or_fail(resources)
                    await self._ended.wait()
                with suppress(StackdError, OSError):  # the next build tries again
                    await _in_thread(trim_cache, self._workshop.engine_address, self._workshop.images.image_root)

    async def _end_if_abandoned(self) -> None:
        async def wait_for_silence() -> None:
            while await wait_event(self._asked, ABANDONED_SECONDS):
                self._asked.clear()

        await first_of(wait_for_silence(), self._ended.wait())
        self.end()

    async def _build_or_fail(self, resources: ExitStack) -> None:
        try:
            async with self._workshop.logs.recording(self._order.label):
                await self._build(resources)
        except DiskFull as error:
            self._error = error
            await clear_room(self._workshop.images, self._workshop.engine_address)
            self._has_gained_room = self._workshop.room_bytes() >= self._room_bytes + MIN_GAIN_BYTES
        except StackdError as error:
            self._error = error
        except OSError as error:
            self._error = StackdError("build.failed", str(error))
        except Exception as error:
            log.exception("failed to build: services=%s", self._order.subject)
            self._error = StackdError("build.failed", f"internal error: {error!r}")
        if self._error is not None:
            self._room_bytes = min(self._room_bytes, self._workshop.room_bytes())
            log.info("build failed: services=%s reason=%s", self._order.subject, self._error.message)
        self._enter(BuildPhase.BUILT if self._error is None else BuildPhase.FAILED)

    def _enter(self, phase: BuildPhase) -> None:
        self.phase = phase
        self._wants_files.set()
        self._changed.set()

    async def _build(self, resources: ExitStack) -> None:
        workshop = self._workshop
        self._check_wanted()
        guard = workshop.guard()
        await prepare_room(guard, workshop.images, workshop.engine_address)
        self._room_bytes = workshop.room_bytes()
        folder = BuildFolder(await _in_thread(use_folder, workshop.directory, self._order.folder))
        await self._receive_files(folder, guard)
        self._deadline = asyncio.get_running_loop().time() + TIMEOUT_SECONDS
        self._enter(BuildPhase.RUNNING)
        log.info("building: services=%s", self._order.subject)
        await self._load_bases(guard)
        plan = self._plan(folder)
        logins, refusals = await _in_thread(self._find_logins, plan)
        environment = resources.enter_context(client_environment(workshop.engine_address, logins, workshop.directory))
        with workshop.images.logins.also_trusting(self._order.logins):
            image_id = await self._run_docker(plan, environment, refusals, guard)
        workshop.images.own_built(image_id)
        export = partial(export_image, image_id, environment, workshop.images.image_root, workshop.directory)
        try:
            self._image = await _in_thread(export, workshop.layer_digests, partial(self._check_export, guard))
        except DiskFull:
            workshop.images.abandon_built(image_id)
            raise
        resources.callback(self._image.close)
        workshop.images.expect_built(self._image.contents[-1].digest, image_id)

    def _check_export(self, guard: HostGuard) -> None:
        guard.check_disks()
        if self._order.is_preview:  # production may be waiting for the builder
            self._check_wanted()

    def _find_logins(self, plan: BuildPlan) -> BuildLogins:
        order = self._order
        if order.is_preview:
            return BuildLogins(list(order.logins), {})
        images = fetched_images(plan.read_dockerfile(), dict(order.recipe.args))
        return with_node_logins(order.logins, images, self._add_line_from_thread)

    def _check_wanted(self) -> None:
        if self.is_ended:
            raise StackdError("build.unwanted", "the build is no longer needed")

    async def _receive_files(self, folder: BuildFolder, guard: HostGuard) -> None:
        self._files = _decode_files(self._order.files)
        self._missing = await _in_thread(folder.begin, self._files)
        is_complete = False
        while not is_complete:
            self._wants_files.set()
            batch = await self._next_batch()
            guard.check_disks()
            await _in_thread(self._write, folder, batch.pieces)
            is_complete = batch.is_last
        self._missing = ()
        await _in_thread(folder.finish)

    async def _next_batch(self) -> SendFiles:
        batches = []

        async def take() -> None:
            batches.append(await self._batches.get())

        await first_of(take(), self._ended.wait())
        self._check_wanted()
        return batches[0]

    def _write(self, folder: BuildFolder, pieces: Sequence[FilePiece]) -> None:
        for piece in pieces:
            folder.write(self._files[piece.index], piece.data, is_continued=piece.is_continued)

    async def _load_bases(self, guard: HostGuard) -> None:
        """Give Docker the other services' images, which it may have lost, or another machine has built."""
        for image in self._order.bases:
            loading = asyncio.ensure_future(self._workshop.images.load_pushed(image))
            try:
                await self._supervise(loading, guard)
            finally:
                loading.cancel()
            loading.result()

    def _plan(self, folder: BuildFolder) -> BuildPlan:
        order = self._order
        return BuildPlan(
            subject=order.subject,
            context=str(folder.context.absolute()),
            dockerfile=str(folder.dockerfile.absolute()),
            section=order.recipe.as_document(),
            platform=order.recipe.platform,
            is_rebuild=order.is_rebuild,
            bases={base.name: image.name for base, image in zip(order.recipe.bases, order.bases, strict=True)},
            secrets=order.secrets,
            private_registries={login.registry for login in order.logins if login.authority},
        )

    async def _run_docker(
        self, plan: BuildPlan, environment: dict[str, str], refusals: Mapping[str, str], guard: HostGuard
    ) -> str:
        """Run Docker, and return the image's ID. It has ended when this returns, unless the daemon is stopping."""
        docker: ImageBuild
        if self._order.is_preview:
            docker = PreviewBuild(plan, environment, self._add_line_from_thread, self._order.logins)
        else:
            docker = ImageBuild(plan, environment, self._add_line_from_thread, is_cancellable=True)
        try:
            async with self._workshop.images.adding(docker.base_images, is_pushed=False):
                running = asyncio.wrap_future(run_detached(docker.run, "docker build"))
                await self._supervise(running, guard)
        except StackdError:
            docker.cancel()
            await asyncio.gather(running, return_exceptions=True)
            raise
        finally:
            docker.cancel()
        try:
            image_id = running.result()
        except StackdError as error:
            await _in_thread(check_client)  # which names a missing program
            if self._order.checks_bases:
                self._missing_bases = await _in_thread(self._find_missing_bases, plan, docker, environment)
            await _in_thread(_check_refusals, docker, refusals)
            if error.code != "cli.build.failed":
                raise
            raise StackdError("build.failed", "docker build failed") from error
        self._base_digests = await _in_thread(docker.base_digests)
        return image_id

    def _find_missing_bases(self, plan: BuildPlan, docker: ImageBuild, environment: Mapping[str, str]) -> tuple[str, ...]:
        """Return the images of a build that this node neither has nor can pull. Docker's errors have no codes. Blocks."""
        named = dict.fromkeys((*docker.base_images, frontend_of(plan.read_dockerfile())))
        needed = [image for image in named if registry_of(image)][:MAX_CHECKED_IMAGES]
        existing = existing_images(environment, needed, self._order.logins)
        return tuple(image for image in needed if image not in existing)

    async def _supervise[T](self, running: asyncio.Future[T], guard: HostGuard) -> None:
        """Wait for Docker. Raises StackdError if it must be stopped."""
        while not running.done():
            self._check_wanted()
            if asyncio.get_running_loop().time() >= self._deadline:
                message = f"the build was stopped after {TIMEOUT_SECONDS / 60:g} minutes"
                raise StackdError("build.timeout", message, hint="look for a step that hangs, or choose a faster builder")
            guard.expose_steps()
            guard.check_memory()
            guard.check_disks()
            await asyncio.wait([running], timeout=GUARD_SECONDS)

    def _add_line_from_thread(self, line: str) -> None:
        self._loop.call_soon_threadsafe(self._add_line, line)

    def _add_line(self, line: str) -> None:
        self._lines.append(line)
        self._workshop.logs.add(line)
        self._line_count += 1
        self._changed.set()


def _check_refusals(docker: ImageBuild, refusals: Mapping[str, str]) -> None:
    """Raise StackdError if a failed build needs an image for which the node's login is refused. Blocks."""
    for image, refusal in refusals.items():
        if docker.must_fetch(image):
            hint = f"run `docker login` there again, or `stackd registry login {registry_of(image)}`"
            raise StackdError("build.failed", f"cannot pull {image}: {refusal}", hint=hint)


async def _in_thread[T](call: Callable[..., T], *arguments: object) -> T:
    """Make a blocking call that doesn't delay the daemon's exit."""
    return await asyncio.wrap_future(run_detached(partial(call, *arguments), "build"))
