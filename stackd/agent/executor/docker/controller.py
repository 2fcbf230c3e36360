"""The Docker executor's controller, which runs one task as one container.

Every operation finds existing state by label, so it can be repeated, even by a new daemon process. If an operation is cancelled
during a Docker call, the next operation waits for that call. A container therefore has at most one change in flight, and none
takes effect late. Errors carry Docker's own messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import replace
from typing import TypeVar

from stackd.agent.executor.base import Exit, Found, Handle, TaskContext, TaskEnded, check_executor
from stackd.agent.executor.docker import start_gate as entrance
from stackd.agent.executor.docker.container import OwnContainer
from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.docker.engine.container_api import EngineAnswer
from stackd.agent.executor.docker.engine.container_config import Body, FileMount, Joined, check_supported, create_body, fronted
from stackd.agent.executor.docker.engine.errors import faults, says_no_such_image
from stackd.agent.executor.docker.engine.events import Watched
from stackd.agent.executor.docker.engine.exec import EngineCommand
from stackd.agent.executor.docker.engine.log_frames import frames_of, terminal_frames
from stackd.agent.executor.docker.engine.logs import read_blocks
from stackd.agent.executor.docker.engine.records import UNKNOWN_CODE, Container, exit_of
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.docker.network.attachments import engine_side
from stackd.agent.executor.docker.prestart import is_probed_by_image, may_wait
from stackd.agent.executor.exec import Command, Running
from stackd.agent.executor.host_policy import check_host
from stackd.agent.executor.templates import expanded
from stackd.api.agent.messages import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.texts import truncate_middle
from stackd.base.time import SECOND, Instant
from stackd.engine.state.taskstate import TaskState
from stackd.spec.stack import ContainerSpec

T = TypeVar("T")

log = logging.getLogger(__name__)

PROBE_CHARACTERS = 500
"""Maximum length of the health check output that is included in a task's error."""
KILLED_CODE = 137
"""The exit code for SIGKILL (128 + 9), which is also the result of an OOM kill."""
OOM_SECONDS = 0.2
"""Time to wait for Docker's `oom` event after a container has exited."""


_GONE = exit_of(UNKNOWN_CODE, at=Instant(0), cause="the container no longer exists")


class DockerController:
    """Runs one task as a Docker container. See `Controller` for the contract of each operation."""

    def __init__(self, host: DockerHost, context: TaskContext) -> None:
        self._host = host
        self._engine = host.engine
        self._context = context
        self._own = OwnContainer(host, context.id)
        self._fresh = False
        """True if this object created the container and hasn't started it, so its state is known without an inspect."""
        self._cause = ""
        """The reason why stackd stopped the container, which is added to its exit error."""
        self._may_wait = False
        """True if the container may be prestarted and held at the start gate."""
        self._readying: asyncio.Task[None] | None = None
        self._inside: Container | None = None
        """The container's inspect data from its last start or prestart. Its PID and addresses stay valid while it runs."""

    async def adopt(self) -> Found | None:
        await self._settled()
        container = await self._own.find()
        if container is None:
            return None
        if not self._host.tasks.has_begun(container):
            return Found(container.handle, running=False)
        if container.ended:
            await self._host.front.vacate(self._context.id)
        else:
            task = self._context.assignment
            await self._host.front.resume(task.id, task.service, self._context.spec, container)
            await self._host.tasks.admit(self._context, container)
            if container.health in ("", "healthy"):
                await self._take_up(container)
        return Found(container.handle, not container.ended, container.exit if container.ended else None)

    async def prepare(self) -> Handle:
        await self._settled()
        check_executor(self._context, "docker")
        node = self._host.describe()
        check_supported(self._context.spec, self._engine.api, node.os)
        context = expanded(self._context, node)
        await check_host(context, self._host.hidden)
        files = self._host.files.lay_out(context, node)
        if self._host.adoption.concerns(context) and (taken := await self._claim(context, files)):
            return taken
        home = self._host.front.home
        if home is not None and home.supports_start_gate:
            if connects := self._host.tasks.connects(context):
                context = replace(context, spec=engine_side(context))
            is_early = context.assignment.desired is TaskState.READY and entrance.program() is not None
            shared = self._host.front.of(context.spec, context.assignment.service)
            self._may_wait = is_early and may_wait(context.spec, shared)
            if connects or self._may_wait:
                files = (*files, *await asyncio.to_thread(self._host.tasks.lay_out, context))
        joined = await self._host.networks.join(context)
        body = create_body(context, self._host.data_id, files, joined)
        if home is not None and context.spec.ports:
            body = fronted(body, self._host.front.of(context.spec, context.assignment.service), forwarded=home.forwards)
        with self._networks_doubted():
            await self._create_with_image(context.spec.container, body)
            for network in joined[1:]:
                await self._connect(network)
        return Handle(container_id=self._own.id)

    async def _claim(self, context: TaskContext, files: Sequence[FileMount]) -> Handle | None:
        """Adopt the container that was offered for this task, if it matches. It joins Docker networks, as it has no start
        gate.
        """
        joined = await self._host.networks.join(context)
        body = create_body(context, self._host.data_id, files, joined)
        taken = await self._host.adoption.claim(context, body, joined)
        if not taken:
            await self._host.networks.leave(context.id)
            return None
        self._own.id = taken
        return Handle(container_id=taken)

    async def stand_by(self) -> None:
        """Prestart the container if possible. A prestart is never cancelled: later operations wait for it to finish."""
        if self._may_wait and self._fresh:
            await self._settled()
            self._readying = asyncio.get_running_loop().create_task(self._start_ahead())
            await asyncio.shield(self._readying)

    async def _start_ahead(self) -> None:
        """Start the container, hold it at the start gate, and connect it to its networks."""
        try:
            await self._look_again()
            container = await self._start()
            if container is not None:
                await self._host.tasks.connect(self._context, container)
                self._inside = container
        except Exception as error:  # `start` will hit the same error and report it
            log.info("prestart failed, the task will start normally: task=%s error=%s", self._context.assignment.name, error)

    async def start(self) -> Handle:
        """Start the container only if its program has never run, because Docker would restart an exited container."""
        await self._settled()
        container = self._waiting_inside()
        if container is None and (not self._fresh or self._context.spec.ports):
            container = await self._own.find()
        if not self._own.id:
            raise TaskFault("agent.docker.gone", "the container was removed before it could be started")
        if container is None or not self._host.tasks.has_begun(container):
            container = await self._begin(container)
        if container is None:
            return Handle(container_id=self._own.id)
        await self._host.tasks.admit(self._context, container)
        if container.health:
            await self._healthy(self._host.watch.track(container.id))
        else:
            await self._host.tasks.until_ready(self._context, container.pid)
        await self._host.front.open(self._context.id, container)
        await self._take_up(container)
        return container.handle

    def _waiting_inside(self) -> Container | None:
        """Return the container if it was prestarted and is known to be still waiting at the start gate, else None."""
        watched = self._host.watch.track(self._own.id) if self._inside is not None else None
        return self._inside if watched is not None and not (watched.stale or watched.ended) else None

    async def _take_up(self, container: Container) -> None:
        """Add a running, healthy container to DNS and load balancing."""
        if self._host.front.home is not None:
            await self._host.tasks.take_up(self._context, container)
        await self._host.tasks.announce(self._context.id)

    async def _begin(self, container: Container | None) -> Container | None:
        """Start the container, unless it is already waiting at the start gate.

        Its ports are reserved first, so that a port conflict is detected before its program runs.
        """
        front, task = self._host.front, self._context
        try:
            await self._look_again()
            await self._host.adoption.make_way(task.id)
            await self._host.moves.make_way(task.assignment.service)
            if container is not None and container.is_fronted:
                await front.reserve(task.id, task.assignment.service, task.spec)
            if container is not None and container.ended:
                self._host.watch.forget(container.id)  # it will be started again
            if container is None or not container.running:
                with self._networks_doubted():
                    self._inside = await self._start()
        except TaskFault as fault:
            await front.vacate(task.id)
            if fault.retry is Retry.NEVER:
                self._host.tasks.turn_away(task.id)
            raise
        return self._inside or container

    async def _start(self) -> Container | None:
        """Start the container and return its inspect data."""
        watched = self._host.watch.track(self._own.id)
        self._fresh = False
        with faults("agent.docker.start"):
            await self._own.call(self._engine.start, self._own.id)
        return await self._own.look(watched)

    async def wait(self) -> Exit:
        if not self._own.id and await self._own.find() is None:
            return _GONE
        watched = self._host.watch.track(self._own.id)
        while True:
            change = watched.next_change()
            try:
                if await self._own.has_ended(watched):
                    await self._reason_told(watched)
                    return await self._exit(watched)
                if watched.health == "unhealthy":
                    return await self._end_unhealthy(watched)
            except TaskFault:
                if self._engine.available:
                    raise
            await change.wait()

    async def _reason_told(self, watched: Watched) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OOM_SECONDS):
                while watched.exit_code == KILLED_CODE and self._context.spec.limits.memory_bytes and not watched.oom:
                    await watched.next_change().wait()

    async def stop(self) -> Exit | None:
        await self._settled()
        container = None if self._is_released else self._inside or await self._own.find()
        if container is None or not self._host.tasks.has_begun(container):
            await self._host.front.vacate(self._context.id)
            await self._dismiss(container)
            return None
        watched = self._host.watch.track(container.id)
        if not await self._own.has_ended(watched):
            patience_seconds = self._context.spec.drain_time_ns / SECOND
            await self._host.front.turn_away(self._context.id)
            await self._host.tasks.hide(self._context.id, container.pid, patience_seconds)
            await self._host.front.see_off(self._context.id, container.pid, patience_seconds)
            grace_seconds = self._context.spec.container.stop_grace_ns / SECOND
            await self._own.signal(watched, container.stop_signal, grace_seconds)
        await self._own.kill(watched)
        return await self._exit(watched)

    async def _dismiss(self, container: Container | None) -> None:
        """Kill a prestarted container that is no longer needed."""
        if container is not None and container.started:
            await self._own.kill(self._host.watch.track(container.id))
            await self._host.tasks.withdraw(self._context.id)

    async def remove(self) -> None:
        await self._settled()
        for container_id in await self._own.ids():
            if self._is_released:
                await self._host.adoption.give_back(self._context, self._host.networks.engine_name)
            else:
                await self._remove_container(container_id)
            self._host.watch.forget(container_id)
        await self._host.front.vacate(self._context.id)
        await self._host.tasks.leave(self._context.id)
        await self._host.networks.leave(self._context.id)
        self._host.files.remove(self._context.id)
        self._own.id, self._inside = "", None

    async def _remove_container(self, container_id: str) -> None:
        try:
            await self._own.call(self._engine.remove, container_id)
        except EngineRefused as refused:
            if refused.status not in (404, 409):  # 409: removal is already in progress
                raise TaskFault("agent.docker.remove", refused.words) from refused
        self._host.adoption.ledger.forget(container_id)

    @property
    def _is_released(self) -> bool:
        """Return True if the container was adopted and is to keep running after the task is removed."""
        taken = self._host.adoption.ledger.of_task(self._context.id)
        return taken is not None and taken.released

    async def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        container = await self._own.find()
        if container is None:
            return
        if follow and not container.started:
            await self._started(self._host.watch.track(container.id))
        with faults("agent.docker.logs"):
            stream = await asyncio.wrap_future(self._engine.open_logs(container.id, follow=follow, tail=tail, since=since))
        frames = terminal_frames if self._context.spec.container.tty else frames_of
        async with contextlib.aclosing(read_blocks(self._engine, stream, frames)) as blocks:
            async for block in blocks:
                yield block

    async def run(self, command: Command) -> Running:
        return await EngineCommand.begin(self._engine.address, await self._present(), command)

    async def answer(self, request: TaskRequest) -> Running:
        return await EngineAnswer.begin(self._engine.address, await self._present(), request)

    async def _present(self) -> str:
        if (container := await self._own.find()) is None:
            raise TaskFault("agent.docker.gone", "the container no longer exists")
        return container.id

    async def pause(self) -> None:
        container = await self._own.find()
        if container is None or container.status != "running" or not self._host.tasks.has_begun(container):
            raise TaskFault("agent.task.not_running", "the task is not running")
        with faults("agent.docker.pause"):
            await self._own.call(self._engine.pause, container.id)

    async def resume(self) -> None:
        container = await self._own.find()
        if container is not None and container.status == "paused":
            with faults("agent.docker.pause"):
                await self._own.call(self._engine.unpause, container.id)

    async def pid(self) -> int:
        container = await self._own.find()
        return container.pid if container is not None else 0

    async def _settled(self) -> None:
        """Wait for any prestart or Docker call that a cancelled operation left in flight."""
        if self._readying is not None and not self._readying.done():
            await asyncio.wait([self._readying])
        await self._own.settled()

    async def _look_again(self) -> None:
        """Recheck the host policy, and write the config and secret files again.

        Docker resolves symlinks only at container start, and they may have changed since `prepare`. A reboot loses the secret
        files, and a different daemon process may have prepared the task.
        """
        node = self._host.describe()
        context = expanded(self._context, node)
        await check_host(context, self._host.hidden)
        self._host.files.lay_out(context, node)

    @contextlib.contextmanager
    def _networks_doubted(self) -> Iterator[None]:
        """Clear the cache of existing Docker networks if the block fails, because a network may have been removed
        externally.
        """
        try:
            yield
        except TaskFault:
            self._host.networks.forget()
            raise

    async def _create_with_image(self, spec: ContainerSpec, body: Body) -> None:
        """Create the container, pulling its image if it is missing or the pull policy requires it."""
        with faults("agent.docker.image"):
            await self._host.images.before_create(spec)
        missing = await self._create_unless_missing(spec, body)
        if missing is None:
            return
        with faults("agent.docker.image"):
            spec = await self._host.images.when_missing(spec, missing)
        if missing := await self._create_unless_missing(spec, {**body, "Image": spec.image}):
            raise TaskFault("agent.docker.image", missing.words)

    async def _create_unless_missing(self, spec: ContainerSpec, body: Body) -> EngineRefused | None:
        """Create the container. If the image is missing, return Docker's error instead of raising it."""
        with faults("agent.docker.create"):
            try:
                if self._host.tasks.has_entrance(self._context.id):
                    image = await asyncio.wrap_future(self._engine.image(spec.image))
                    self._may_wait = self._may_wait and (spec.healthcheck is not None or not is_probed_by_image(image))
                    body = entrance.entered(body, image)
                await self._create(body, spec.platform)
            except EngineRefused as refused:
                if not says_no_such_image(refused):
                    raise
                return refused
        return None

    async def _connect(self, network: Joined) -> None:
        """Connect the container to an additional network, unless an earlier attempt already did."""
        try:
            await self._own.call(self._engine.connect, network.name, self._own.id, network.endpoint)
        except EngineRefused as refused:
            if "already exists" not in refused.words:
                raise TaskFault("agent.docker.network", refused.words) from refused

    async def _create(self, body: Body, platform: str) -> None:
        """Create the container, or reuse the task's existing one. That is safe because a task's spec never changes."""
        try:
            self._own.id = await self._own.call(self._engine.create, self._context.assignment.name, body, platform)
            self._fresh = True
        except EngineRefused as refused:
            if refused.status != 409 or await self._own.find() is None:
                raise

    async def _healthy(self, watched: Watched) -> None:
        """Wait until the health check passes. Raises TaskEnded if the container exits or becomes unhealthy first."""
        while True:
            change = watched.next_change()
            if await self._own.has_ended(watched):
                raise TaskEnded(await self._exit(watched))
            if watched.health == "unhealthy":
                raise TaskEnded(await self._end_unhealthy(watched))
            if watched.health == "healthy":
                return
            await change.wait()

    async def _started(self, watched: Watched) -> None:
        while True:
            change = watched.next_change()
            if await self._own.has_ended(watched) or watched.started:
                return
            await change.wait()

    async def _end_unhealthy(self, watched: Watched) -> Exit:
        """Stop an unhealthy container. The exit error includes the last health check output, which would otherwise be lost."""
        container = await self._own.look(watched)
        probe = truncate_middle(container.last_probe, PROBE_CHARACTERS) if container is not None else ""
        self._cause = f"unhealthy container: {probe}" if probe else "unhealthy container"
        await self.stop()
        return await self._exit(watched)

    async def _exit(self, watched: Watched) -> Exit:
        """Release the container's ports and DNS names, and return its exit status.

        Docker sends the exit code about 50 ms before its cleanup ends, and inspect blocks until then. So the container is
        inspected only if its ports must be free or it may have been OOM-killed.
        """
        await self._host.front.vacate(self._context.id)
        await self._host.tasks.withdraw(self._context.id)
        code, spec = watched.exit_code, self._context.spec
        lookup = code is None or bool(spec.ports) or (code == KILLED_CODE and spec.limits.memory_bytes > 0)
        container = await self._own.look(watched) if lookup and not watched.gone else None
        if container is not None:
            cause = container.error or self._cause
            return exit_of(container.exit_code, at=container.finished_at, oom=container.oom or watched.oom, cause=cause)
        if code is None:
            return _GONE
        return exit_of(code, at=watched.ended_at, oom=watched.oom, cause=self._cause)
