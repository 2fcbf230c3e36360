"""The Docker executor's controller, which runs one task as one container.

Every operation finds existing state by label, so it can be repeated, even by a new daemon process. If an operation is cancelled
during a Docker call, the next operation waits for that call. A container therefore has at most one change in flight, and none
takes effect late. Errors carry Docker's own messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from stackd.agent.executor.base import (
    AdoptedTask,
    ExitStatus,
    OnChecking,
    Startup,
    TaskContext,
    TaskExitedError,
    TaskHandle,
    check_executor,
)
from stackd.agent.executor.docker import start_gate
from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.early_checks import passes_early
from stackd.agent.executor.docker.engine.attach import DockerAttachment
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_api import ContainerResponse
from stackd.agent.executor.docker.engine.container_config import (
    Body,
    FileMount,
    NetworkEndpoint,
    check_supported,
    create_body,
    with_kept_mounts,
    with_shared_ports,
)
from stackd.agent.executor.docker.engine.errors import is_missing_image, translate_errors
from stackd.agent.executor.docker.engine.events import WatchedContainer
from stackd.agent.executor.docker.engine.exec import DockerExec
from stackd.agent.executor.docker.engine.log_frames import parse_frames, terminal_frames
from stackd.agent.executor.docker.engine.logs import read_blocks
from stackd.agent.executor.docker.engine.records import UNKNOWN_CODE, ContainerInfo
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.docker.image_platform import check_image_platform
from stackd.agent.executor.docker.log_limits import with_log_limits
from stackd.agent.executor.docker.network.attachments import spec_for_docker
from stackd.agent.executor.docker.prestart import image_has_health_check, may_prestart
from stackd.agent.executor.docker.short_logs import read_short_log
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.exit_status import CHECK_CHARACTERS, KILLED_CODE, describe_failed_check, exit_of
from stackd.agent.executor.health import resolve_health_check
from stackd.agent.executor.host_policy import check_host_access
from stackd.agent.executor.lifecycle import kills_unhealthy
from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.agent.executor.network.task_sockets import host_sockets, own_sockets
from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.agent.executor.templates import expand_templates
from stackd.api.agent.messages import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND, Instant
from stackd.base.truncation import truncate_middle
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec

T = TypeVar("T")

log = logging.getLogger(__name__)

OOM_SECONDS = 0.2
"""Time to wait for Docker's `oom` event after a container has exited."""


_GONE = exit_of(UNKNOWN_CODE, at=Instant(0), cause="the container no longer exists")


class DockerController:
    """Runs one task as a Docker container. See `Controller` for the contract of each operation."""

    def __init__(self, host: DockerHost, context: TaskContext) -> None:
        self._host = host
        self._engine = host.engine
        self._context = context
        self._container = TaskContainer(host, context.id)
        self._fresh = False
        """True if this object created the container and hasn't started it, so its state is known without an inspect."""
        self._stop_reason = ""
        """The reason why stackd stopped the container, which is added to its exit error."""
        self._is_stopping = context.assignment.desired > TaskState.COMPLETE
        self._oom_kills = 0
        """Number of out-of-memory kills that have been reported."""
        self._may_prestart = False
        """True if the container may be started early, with its program blocked until the task is due to start."""
        self._unannounced: ContainerInfo | None = None
        """The container, if it was adopted before its first regular health check. It may have passed an early one."""
        self._prestart_task: asyncio.Task[None] | None = None
        self._started_container: ContainerInfo | None = None
        """The container's inspect data from when Docker last started it. Its PID and addresses stay valid while it runs."""

    async def adopt(self) -> AdoptedTask | None:
        await self._wait_pending()
        container = await self._container.find()
        if container is None:
            return None
        if not self._host.container_networks.has_run(container):
            return AdoptedTask(container.handle, running=False)
        if container.ended:
            await self._host.ports.release(self._context.id)
        else:
            task = self._context.assignment
            await self._host.ports.resume(task.id, task.service, self._context.spec, container)
            await self._host.container_networks.connect_and_release(self._context, container)
            if container.health in ("", "healthy"):
                await self._announce(container)
            else:
                self._unannounced = container
        if not container.ended:
            return AdoptedTask(container.handle, running=True)
        return AdoptedTask(container.handle, False, await self._judge(container.exit, self._host.watch.track(container.id)))

    async def prepare(self) -> TaskHandle:
        await self._wait_pending()
        check_executor(self._context, "docker")
        node = self._host.describe()
        check_supported(self._context.spec, self._engine.api, node.os)
        context = expand_templates(self._context, node)
        await check_host_access(context, self._host.hidden)
        files = self._host.files.write(context, node)
        if self._host.adoption.applies_to(context) and (adopted := await self._adopt_offered(context, files)):
            return adopted
        engine_network = self._host.ports.engine_network
        if engine_network is not None and engine_network.supports_start_gate:
            if connects := self._host.container_networks.uses_overlay(context):
                context = replace(context, spec=spec_for_docker(context))
            is_early = context.assignment.desired is TaskState.READY and start_gate.gate_binary() is not None
            shared = self._host.ports.ports_to_share(context.spec, context.assignment.service)
            self._may_prestart = is_early and may_prestart(context.spec, shared)
            if connects or self._may_prestart:
                files = (*files, *await asyncio.to_thread(self._host.container_networks.create_start_gate, context))
        joined = await (self._owner_network() if context.spec.network_of else self._host.networks.join(context))
        body = create_body(context, self._host.data_id, files, joined)
        if engine_network is not None and context.spec.ports:
            body = with_shared_ports(
                body,
                self._host.ports.ports_to_share(context.spec, context.assignment.service),
                forwarded=engine_network.forwards,
            )
        with self._reset_networks_on_failure():
            await self._create_with_image(context.spec.container, body)
            for network in joined[1:]:
                await self._connect(network)
        return TaskHandle(container_id=self._container.id)

    async def _owner_network(self) -> tuple[NetworkEndpoint, ...]:
        """Return the network mode that joins the namespace of the task whose network this one shares."""
        owner = await TaskContainer(self._host, self._context.assignment.network_task).find()
        if owner is None:
            raise TaskFault(
                "agent.docker.network",
                f"cannot share the network of service {self._context.spec.network_of}: it has no container",
            )
        return (NetworkEndpoint(f"container:{owner.id}"),)

    async def _adopt_offered(self, context: TaskContext, files: Sequence[FileMount]) -> TaskHandle | None:
        """Take over the Compose or Swarm container that is reserved for this task, if it matches the spec, or else return None.
        It is already running, so it joins Docker's networks instead of stackd's overlays.
        """
        joined = await self._host.networks.join(context)
        body = create_body(context, self._host.data_id, files, joined)
        adopted = await self._host.adoption.adopt(context, body, joined)
        if not adopted:
            await self._host.networks.leave(context.id)
            return None
        self._container.id = adopted
        return TaskHandle(container_id=adopted)

    async def prestart(self) -> None:
        """Start the container with its program blocked, if possible, while the task waits for the one that it replaces to stop.
        The Docker call is never cancelled: later operations wait for it.
        """
        if self._may_prestart and self._fresh:
            await self._wait_pending()
            self._prestart_task = asyncio.get_running_loop().create_task(self._prestart())
            await asyncio.shield(self._prestart_task)

    async def _prestart(self) -> None:
        """Start the container and connect its networks, while stackd's entrypoint wrapper keeps its program from running.
        Errors are only logged.
        """
        try:
            await self._recheck_host()
            container = await self._start()
            if container is not None:
                await self._host.container_networks.connect(self._context, container)
                self._started_container = container
        except Exception as error:  # `start` will hit the same error and report it
            log.info(
                "failed to start a container in advance, it will start normally: task=%s error=%s",
                self._context.assignment.name,
                error,
            )

    async def start(
        self, on_oom_kills: Callable[[int], None] | None = None, *, early: bool = False, on_checking: OnChecking | None = None
    ) -> TaskHandle:
        """Start the task and wait until it is healthy. A container whose program has already run isn't started again, because
        Docker would restart an exited container.
        """
        await self._wait_pending()
        container = self._waiting_at_gate()
        if container is None and (not self._fresh or self._context.spec.ports):
            container = await self._container.find()
        if not self._container.id:
            raise TaskFault("agent.docker.gone", "the container was removed before it could be started")
        if container is None or not self._host.container_networks.has_run(container):
            container = await self._reserve_and_start(container)
        if container is None:
            return TaskHandle(container_id=self._container.id)
        await self._host.container_networks.connect_and_release(self._context, container)
        is_early = False
        if container.health:
            if on_checking is not None and (check := resolve_health_check(container.check)) is not None:
                on_checking(check.first_interval_ns)
            is_early = await self._wait_ready(self._host.watch.track(container.id), on_oom_kills, early=early)
        else:
            await self._host.container_networks.wait_ready(self._context, container.pid)
        await self._open(container)
        return replace(container.handle, is_early=is_early)

    async def _open(self, container: ContainerInfo) -> None:
        await self._host.ports.open(self._context.id, container)
        await self._announce(container)
        self._unannounced = None

    async def startup(self) -> Startup | None:
        if self._container.id and self._host.watch.track(self._container.id).health == "healthy":
            return None
        container = await self._container.find()
        if container is None or not container.running or container.health not in ("starting", "unhealthy"):
            return None
        code = container.last_probe_code
        return Startup(container.pid, describe_failed_check(code, container.last_probe) if code else "")

    def _is_visible(self, pid: int) -> bool:
        """Return False if the container's PID is that of another host or PID namespace."""
        return bool(self._container.id and self._container.id in read_kernel_file(f"/proc/{pid}/cgroup"))

    def bound_port(self, pid: int, port: int) -> int | None:
        return port if self._is_visible(pid) else None

    def listeners(self, pid: int) -> tuple[ListeningSocket, ...] | None:
        if not self._is_visible(pid):
            return None
        spec = self._context.spec
        if any(one.network == "host" for one in spec.networks):
            return host_sockets({port.target: port.target for port in spec.ports if port.protocol == "tcp"})
        return own_sockets(pid)

    def _waiting_at_gate(self) -> ContainerInfo | None:
        """Return the container if it was started in advance and stackd's entrypoint wrapper is known to be still blocking its
        program, else None.
        """
        watched = self._host.watch.track(self._container.id) if self._started_container is not None else None
        return self._started_container if watched is not None and not (watched.stale or watched.ended) else None

    async def _announce(self, container: ContainerInfo) -> None:
        """Add a running, healthy container to DNS and load balancing."""
        if self._host.ports.engine_network is not None:
            await self._host.container_networks.add_overlay(self._context, container)
        else:
            self._host.container_networks.postpone(self._context, container)
        await self._host.container_networks.announce(self._context.id)

    async def _reserve_and_start(self, container: ContainerInfo | None) -> ContainerInfo | None:
        """Reserve the task's published ports, then start its container unless Docker already runs it with its program blocked.

        In this order, a port conflict is detected before the program runs.
        """
        ports, task = self._host.ports, self._context
        try:
            await self._recheck_host()
            await self._host.adoption.stop_replaced(task.id)
            await self._host.migration.wait_for_swarm_tasks(task.assignment.service)
            if container is not None and container.has_shared_ports:
                await ports.reserve(task.id, task.assignment.service, task.spec)
            if container is not None and container.ended:
                self._host.watch.forget(container.id)  # it will be started again
            if container is None or not container.running:
                with self._reset_networks_on_failure():
                    self._started_container = await self._start()
        except TaskFault as fault:
            await ports.release(task.id)
            if fault.retry is Retry.NEVER:
                self._host.container_networks.abort_start(task.id)
            raise
        return self._started_container or container

    async def _start(self) -> ContainerInfo | None:
        """Start the container and return its inspect data."""
        watched = self._host.watch.track(self._container.id)
        self._fresh = False
        with translate_errors("agent.docker.start"):
            await self._container.call(self._engine.start, self._container.id)
        return await self._container.refresh(watched)

    async def wait(self, on_oom_kills: Callable[[int], None] | None = None) -> ExitStatus:
        if not self._container.id and await self._container.find() is None:
            return _GONE
        if self._unannounced is not None:
            await self._open(self._unannounced)
        watched = self._host.watch.track(self._container.id)
        while True:
            change = watched.next_change()
            self._report_oom_kills(watched, on_oom_kills)
            try:
                if await self._container.has_ended(watched):
                    await self._wait_for_oom_event(watched)
                    return await self._exit(watched)
                if watched.health == "unhealthy" and kills_unhealthy(self._context):
                    return await self._stop_unhealthy(watched)
            except TaskFault:
                if self._engine.available:
                    raise
            await change.wait()

    def _report_oom_kills(self, watched: WatchedContainer, report: Callable[[int], None] | None) -> None:
        if report is not None and watched.oom_kills > self._oom_kills:
            report(watched.oom_kills - self._oom_kills)
            self._oom_kills = watched.oom_kills

    async def _wait_for_oom_event(self, watched: WatchedContainer) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(OOM_SECONDS):
                while watched.exit_code == KILLED_CODE and self._context.spec.limits.memory_bytes and not watched.oom:
                    await watched.next_change().wait()

    async def stop(self) -> ExitStatus | None:
        await self._wait_pending()
        container = None if self._is_released else self._started_container or await self._container.find()
        if container is None or not self._host.container_networks.has_run(container):
            await self._host.ports.release(self._context.id)
            await self._kill_prestarted(container)
            return None
        watched = self._host.watch.track(container.id)
        if not await self._container.has_ended(watched):
            self._is_stopping = True
            drain_seconds = self._context.spec.drain_time_ns / SECOND
            await self._host.ports.stop_forwarding(self._context.id)
            await self._host.container_networks.drain(self._context.id, container.pid, drain_seconds)
            await self._host.ports.drain(self._context.id, container.pid, drain_seconds)
            grace_seconds = self._context.spec.container.stop_grace_ns / SECOND
            await self._container.signal(watched, container.stop_signal, grace_seconds)
        await self._container.kill(watched)
        return await self._exit(watched)

    async def _kill_prestarted(self, container: ContainerInfo | None) -> None:
        """Kill a container that was started early with its program blocked, and is no longer needed."""
        if container is not None and container.started:
            await self._container.kill(self._host.watch.track(container.id))
            await self._host.container_networks.withdraw(self._context.id)

    async def remove(self) -> None:
        await self._wait_pending()
        for container_id in await self._container.ids():
            if self._is_released:
                await self._host.adoption.release_container(self._context, self._host.networks.engine_name)
            else:
                await self._remove_container(container_id)
            self._host.watch.forget(container_id)
        await self._host.ports.release(self._context.id)
        await self._host.container_networks.leave(self._context.id)
        await self._host.networks.leave(self._context.id)
        self._host.files.remove(self._context.id)
        self._container.id, self._started_container = "", None

    async def _remove_container(self, container_id: str) -> None:
        try:
            await self._container.call(self._engine.remove, container_id)
        except DockerApiError as error:
            if error.status not in (404, 409):  # 409: removal is already in progress
                raise TaskFault("agent.docker.remove", error.message) from error
        self._host.adoption.store.forget(container_id)

    @property
    def _is_released(self) -> bool:
        """Return True if the container was taken over from Compose or Swarm and is being handed back, so it must keep running
        after the task is removed.
        """
        adopted = self._host.adoption.store.adopted_by(self._context.id)
        return adopted is not None and adopted.released

    async def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        spec = self._context.spec
        if spec.container.attached and spec.log is not None and spec.log.name == "none":
            return  # a command in a pipe has no log, which Docker would report as an error in its stack's logs
        if tail > 0 and not since and (lines := await self._log_after_exit()) is not None:
            if lines:
                yield lines[-tail:]
            return
        container = await self._container.find()
        if container is None:
            return
        if follow and not container.started:
            await self._wait_started(self._host.watch.track(container.id))
        with translate_errors("agent.docker.logs"):
            stream = await asyncio.wrap_future(self._engine.open_logs(container.id, follow=follow, tail=tail, since=since))
        frames = terminal_frames if self._context.spec.container.tty else parse_frames
        async with contextlib.aclosing(read_blocks(self._engine, stream, frames, follow=follow)) as blocks:
            async for block in blocks:
                yield block

    async def _log_after_exit(self) -> list[LogLine] | None:
        """Read the log of a container that has just exited directly from its file.

        Return None if it must be requested through the Docker API instead.
        """
        if self._started_container is None or self._host.watch.track(self._started_container.id).exit_code is None:
            return None
        files = await self.log_files()
        return await asyncio.to_thread(read_short_log, files) if files is not None else None

    async def log_files(self) -> LogFiles | None:
        container = self._started_container or await self._container.find()
        if container is None or self._is_released or not os.access(container.json_log, os.R_OK):
            return None  # a released container goes on writing, and a remote engine's files are out of reach
        return LogFiles(
            Path(container.json_log), LogFormat.JSON_TERMINAL if self._context.spec.container.tty else LogFormat.JSON
        )

    async def run(self, command: ExecCommand) -> ExecSession:
        return await DockerExec.begin(self._engine.address, await self._existing_id(), command)

    async def attach(self, rows: int, columns: int) -> ExecSession:
        container_id, spec = await self._existing_id(), self._context.spec.container
        started = partial(self._wait_started, self._host.watch.track(container_id))
        return await DockerAttachment.open(self._engine.address, container_id, spec, (rows, columns), started)

    async def handle_request(self, request: TaskRequest) -> ExecSession:
        return await ContainerResponse.begin(self._engine.address, await self._existing_id(), request)

    async def _existing_id(self) -> str:
        if (container := await self._container.find()) is None:
            raise TaskFault("agent.docker.gone", "the container no longer exists")
        return container.id

    async def pause(self) -> None:
        container = await self._container.find()
        if container is None or container.status != "running" or not self._host.container_networks.has_run(container):
            raise TaskFault("agent.task.not_running", "the task is not running")
        with translate_errors("agent.docker.pause"):
            await self._container.call(self._engine.pause, container.id)

    async def resume(self) -> None:
        container = await self._container.find()
        if container is not None and container.status == "paused":
            with translate_errors("agent.docker.pause"):
                await self._container.call(self._engine.unpause, container.id)

    async def pid(self) -> int:
        container = await self._container.find()
        return container.pid if container is not None else 0

    async def _wait_pending(self) -> None:
        """Wait for any early container start or Docker call that a cancelled operation left in flight."""
        if self._prestart_task is not None and not self._prestart_task.done():
            await asyncio.wait([self._prestart_task])
        await self._container.wait_pending()

    async def _recheck_host(self) -> None:
        """Check again that the task may use the host paths and privileges in its spec, and write its config and secret files
        again.

        Docker resolves symlinks only at container start, and they may have changed since the container was created. A reboot
        loses the secret files, and a different daemon process may have created the container.
        """
        node = self._host.describe()
        context = expand_templates(self._context, node)
        await check_host_access(context, self._host.hidden)
        self._host.files.write(context, node)

    @contextlib.contextmanager
    def _reset_networks_on_failure(self) -> Iterator[None]:
        """Clear the cache of existing Docker networks if the block fails, because a network may have been removed
        externally.
        """
        try:
            yield
        except TaskFault:
            self._host.networks.clear_cache()
            raise

    async def _create_with_image(self, spec: ContainerSpec, body: Body) -> None:
        """Create the container, pulling its image if it is missing or the pull policy requires it."""
        with translate_errors("agent.docker.image"):
            await self._host.images.before_create(spec)
        missing = await self._create_unless_missing(spec, body)
        if missing is None:
            return
        with translate_errors("agent.docker.image"):
            spec = await self._host.images.pull_missing(spec, missing)
        if missing := await self._create_unless_missing(spec, {**body, "Image": spec.image}):
            raise TaskFault("agent.docker.image", missing.message)

    async def _create_unless_missing(self, spec: ContainerSpec, body: Body) -> DockerApiError | None:
        """Create the container. If the image is missing, return Docker's error instead of raising it."""
        with translate_errors("agent.docker.create"):
            try:
                body = await self._fit_to_image(spec, body)
                body = with_log_limits(body, await self._host.log_defaults.get(spec.image, spec.platform))
                await self._create(body, spec.platform)
            except DockerApiError as error:
                if not is_missing_image(error):
                    raise
                return error
        return None

    async def _fit_to_image(self, spec: ContainerSpec, body: Body) -> Body:
        """Check that an untried image can run here, and return `body` with the settings that depend on the image."""
        context, is_gated = self._context, self._host.container_networks.has_start_gate(self._context.id)
        checks_platform = context.assignment.is_untried and not spec.platform  # Docker enforces an explicit one
        if not (checks_platform or is_gated or context.spec.lifecycle):
            return body
        image, platform = await asyncio.wrap_future(self._engine.image(spec.image))
        if checks_platform:
            check_image_platform(spec.image.partition("@")[0], platform, self._host.describe().arch)
        if is_gated:
            self._may_prestart = self._may_prestart and (spec.healthcheck is not None or not image_has_health_check(image))
            body = start_gate.with_start_gate(body, image)
        return with_kept_mounts(body, context, image) if context.spec.lifecycle else body

    async def _connect(self, network: NetworkEndpoint) -> None:
        """Connect the container to an additional network, unless an earlier attempt already did."""
        try:
            await self._container.call(self._engine.connect, network.name, self._container.id, network.endpoint)
        except DockerApiError as error:
            if "already exists" not in error.message:
                raise TaskFault("agent.docker.network", error.message) from error

    async def _create(self, body: Body, platform: str) -> None:
        """Create the container, or reuse the task's existing one. That is safe because a task's spec never changes."""
        try:
            self._container.id = await self._container.call(self._engine.create, self._context.assignment.name, body, platform)
            self._fresh = True
        except DockerApiError as error:
            if error.status != 409 or await self._container.find() is None:
                raise

    async def _wait_ready(self, watched: WatchedContainer, on_oom_kills: Callable[[int], None] | None, *, early: bool) -> bool:
        """Wait until a health check passes, and return True if it was an early one. Raises TaskExitedError."""
        check = self._context.spec.container.healthcheck
        start_interval = check.start_interval_ns / SECOND if check is not None else 0.0
        if early or start_interval:
            checks = asyncio.create_task(passes_early(self._engine, self._container, start_interval))
            checks.add_done_callback(lambda _: watched.notify())
            try:
                await self._wait_healthy(watched, on_oom_kills, lambda: checks.done() and checks.result())
            finally:
                checks.cancel()
        else:
            await self._wait_healthy(watched, on_oom_kills, lambda: False)
        return watched.health != "healthy"

    async def _wait_healthy(
        self, watched: WatchedContainer, on_oom_kills: Callable[[int], None] | None, has_passed_early: Callable[[], bool]
    ) -> None:
        """Wait until the health check passes. Raises TaskExitedError if the container exits or becomes unhealthy first."""
        while True:
            change = watched.next_change()
            self._report_oom_kills(watched, on_oom_kills)
            if await self._container.has_ended(watched):
                await self._wait_for_oom_event(watched)
                raise TaskExitedError(await self._exit(watched))
            if watched.health == "unhealthy" and kills_unhealthy(self._context):
                raise TaskExitedError(await self._stop_unhealthy(watched))
            if watched.health == "healthy" or has_passed_early():
                return
            await change.wait()

    async def _wait_started(self, watched: WatchedContainer) -> None:
        while True:
            change = watched.next_change()
            if await self._container.has_ended(watched) or watched.started:
                return
            await change.wait()

    async def _stop_unhealthy(self, watched: WatchedContainer) -> ExitStatus:
        """Stop an unhealthy container. The exit error includes the last health check output, which would otherwise be lost."""
        container = await self._container.refresh(watched)
        probe = truncate_middle(container.last_probe, CHECK_CHARACTERS) if container is not None else ""
        self._stop_reason = f"unhealthy container: {probe}" if probe else "unhealthy container"
        await self.stop()
        return await self._exit(watched)

    async def _exit(self, watched: WatchedContainer) -> ExitStatus:
        """Release the container's ports and DNS names, and return its exit status.

        Docker sends the exit code about 50 ms before its cleanup ends, and inspect blocks until then. So the container is
        inspected only if its ports must be free or it may have been OOM-killed.
        """
        await self._host.ports.release(self._context.id)
        await self._host.container_networks.withdraw(self._context.id)
        code, spec = watched.exit_code, self._context.spec
        lookup = code is None or bool(spec.ports) or (code == KILLED_CODE and spec.limits.memory_bytes > 0)
        container = await self._container.refresh(watched) if lookup and not watched.gone else None
        if container is not None:
            cause = container.error or self._stop_reason
            ended = exit_of(container.exit_code, at=container.finished_at, oom=container.oom or watched.oom, cause=cause)
            return await self._judge(ended, watched)
        if code is None:
            return _GONE
        return await self._judge(exit_of(code, at=watched.ended_at, oom=watched.oom, cause=self._stop_reason), watched)

    async def _judge(self, ended: ExitStatus, watched: WatchedContainer) -> ExitStatus:
        """Turn an exit into an interruption if something other than stackd has stopped the container."""
        if ended.oom or self._is_stopping or not await self._container.was_told_to_stop(watched):
            return ended
        return exit_of(ended.code, at=ended.at, cause="stopped by Docker Engine or the host", is_interrupted=True)
