"""The Docker executor's controller, which runs one task as one container.

Every operation finds existing state by label, so it can be repeated, even by a new daemon process. If an operation is cancelled
during a Docker call, the next operation waits for that call. A container therefore has at most one change in flight, and none
takes effect late. Errors carry Docker's own messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial

from stackd.agent.executor.base import (
    AdoptedTask,
    ExitStatus,
    LocalTasks,
    NeverRanError,
    OnChecking,
    Startup,
    TaskContext,
    TaskExitedError,
    TaskHandle,
    UntilListening,
    before_program,
)
from stackd.agent.executor.docker.confinement import confine_running
from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.container_log import ContainerLog
from stackd.agent.executor.docker.creation import ContainerCreation
from stackd.agent.executor.docker.dropped_limits import dropped_limits
from stackd.agent.executor.docker.early_checks import CheckPauses, passes_early
from stackd.agent.executor.docker.engine.attach import DockerAttachment
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_api import ContainerResponse
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.engine.events import WatchedContainer
from stackd.agent.executor.docker.engine.exec import DockerExec
from stackd.agent.executor.docker.engine.records import UNKNOWN_CODE, ContainerInfo
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.docker.prestart import BRIEF_WAIT_SECONDS, may_wait_briefly
from stackd.agent.executor.docker.revival import keep_stopped
from stackd.agent.executor.docker.start_checks import check_ports
from stackd.agent.executor.docker.volume_options import mismatched_volumes
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.exit_status import CHECK_CHARACTERS, KILLED_CODE, describe_failed_check, exit_of
from stackd.agent.executor.health import resolve_health_check
from stackd.agent.executor.lifecycle import kept_volume, kills_unhealthy
from stackd.agent.executor.log_files import LogFiles
from stackd.agent.executor.network.open_requests import finish_requests
from stackd.agent.executor.network.task_sockets import host_sockets, own_sockets
from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND, Instant
from stackd.base.truncation import truncate_middle
from stackd.engine.state.routes.listening import IMAGE_PORT, reachable_ports
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState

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
        self._creation = ContainerCreation(host, context, self._container)
        self._stop_reason = ""
        """The reason why stackd stopped the container, which is added to its exit error."""
        self._is_stopping = context.assignment.desired > TaskState.COMPLETE
        self._oom_kills = 0
        """Number of out-of-memory kills that have been reported."""
        self._unannounced: ContainerInfo | None = None
        """The container, if it was adopted and Docker can't tell whether it was ready by then."""
        self._prestart_task: asyncio.Task[None] | None = None
        self._prestarted_at = -math.inf
        self._started_container: ContainerInfo | None = None
        """The container's inspect data from when Docker last started it. Its PID and addresses stay valid while it runs."""

    async def adopt(self, *, has_ended: bool = False) -> AdoptedTask | None:
        await self._wait_pending()
        container = await self._container.find()
        if container is None:
            return None
        if not self._host.container_networks.has_run(container):
            return AdoptedTask(container.handle, running=False)
        if container.ended or has_ended:
            await self._host.ports.release(self._context.id)
        else:
            task = self._context.assignment
            if self._host.adoption.store.adopted_by(task.id) is None:  # others may have to be handed back as they were
                confine_running(container, has_score=bool(self._context.spec.container.oom_score_adj))
            await self._host.ports.resume(task.id, task.service, self._context.spec, container)
            await self._host.container_networks.connect_and_release(self._context, container)
            if not task.awaited and (not container.health or container.health == "healthy"):
                await self._announce(container)
            else:
                self._unannounced = container
        if not container.ended:
            return AdoptedTask(self._handle_of(container), running=True)
        return AdoptedTask(container.handle, False, await self._judge(container.exit, self._host.watch.track(container.id)))

    async def check_ports(self, others: LocalTasks) -> None:
        await check_ports(self._host, self._context, others)

    async def prepare(self) -> TaskHandle:
        await self._wait_pending()
        handle, mounts = await self._creation.prepare(), self._context.spec.container.mounts
        return replace(handle, mismatched_volumes=await mismatched_volumes(self._engine, mounts))

    async def prestart(self, *, starts_soon: bool = False) -> None:
        """Start the container with its program blocked, if possible, while the task waits for the one that it replaces to stop.
        The Docker call is never cancelled: later operations wait for it.
        """
        await self._wait_pending()
        if not self._creation.is_fresh:
            return
        if self._creation.may_prestart:
            await self._run_to_its_end(self._prestart())
        elif starts_soon and self._creation.may_prestart_briefly:
            with contextlib.suppress(TaskFault):  # `start` reports a lasting error
                await self._prestart_briefly()

    async def _prestart_briefly(self) -> None:
        """Start a container with a health check, and end it again unless its turn comes in time."""
        container = await self._container.find()
        if container is None or not may_wait_briefly(container.check):
            return
        await self._run_to_its_end(self._prestart())
        await asyncio.sleep(BRIEF_WAIT_SECONDS)
        await self._run_to_its_end(self._undo_prestart())

    async def _undo_prestart(self) -> None:
        with contextlib.suppress(TaskFault):  # `start` and `stop` try again
            await self._kill_prestarted(await self._container.find())

    async def _run_to_its_end(self, work: Coroutine[None, None, None]) -> None:
        """Run a part of `prestart` that a cancellation doesn't interrupt. The next operation waits for it."""
        self._prestart_task = asyncio.get_running_loop().create_task(work)
        await asyncio.shield(self._prestart_task)

    async def _prestart(self) -> None:
        """Start the container and connect its networks, while stackd's entrypoint wrapper keeps its program from running.
        Errors are only logged.
        """
        try:
            await self._creation.recheck_host()
            container = await self._start()
            if container is not None:
                await self._host.container_networks.connect(self._context, container)
                self._started_container = container
                self._prestarted_at = time.monotonic()
        except Exception as error:  # `start` will hit the same error and report it
            log.info(
                "failed to start a container in advance, it will start normally: task=%s error=%s",
                self._context.assignment.name,
                error,
            )

    async def start(
        self,
        on_oom_kills: Callable[[int], None] | None = None,
        *,
        early: bool = False,
        early_ports: tuple[int, ...] = (),
        on_checking: OnChecking | None = None,
        until_listening: UntilListening | None = None,
    ) -> TaskHandle:
        """Start the task and wait until it is healthy. A container whose program has already run isn't started again, because
        Docker would restart an exited container.
        """
        await self._wait_pending()
        container = self._waiting_at_gate()
        if container is None and (not self._creation.is_fresh or self._context.spec.ports):
            container = await self._container.find()
        if not self._container.id:
            raise TaskFault("agent.docker.gone", "the container was removed before it could be started")
        if container is None or not self._host.container_networks.has_run(container):
            with before_program():
                container = await self._reserve_and_start(container)
        if container is None:
            return TaskHandle(container_id=self._container.id)
        await self._run_program(container)
        is_early = False
        if container.health:
            if on_checking is not None and (check := resolve_health_check(container.check)) is not None:
                on_checking(check.first_interval_ns)
            is_early = await self._wait_ready(self._host.watch.track(container.id), on_oom_kills, early_ports, early=early)
        else:
            await self._host.container_networks.wait_ready(self._context, container.pid)
        if until_listening is not None:
            listening = until_listening(container.handle, is_healthy=bool(container.health))
            with self._host.container_networks.hiding_at_exit(self._context.id):  # it may be serving early
                await self._wait_for_probe(self._host.watch.track(container.id), on_oom_kills, listening, or_healthy=False)
        await self._open(container)
        return replace(self._handle_of(container), is_early=is_early)

    async def _run_program(self, container: ContainerInfo) -> None:
        """Let a container pass its start gate. If it never will, free its ports for the task that takes its place."""
        try:
            with before_program():
                await self._host.container_networks.connect_and_release(self._context, container)
        except NeverRanError:
            await self._host.ports.release(self._context.id)
            raise

    def _handle_of(self, container: ContainerInfo) -> TaskHandle:
        return replace(container.handle, unenforced_limits=dropped_limits(self._context.spec, container))

    async def _open(self, container: ContainerInfo) -> None:
        await self._host.ports.open(self._context.id, container)
        await self._announce(container)
        self._unannounced = None

    async def startup(self) -> Startup | None:
        if self._container.is_changing:  # an inspect would block until then, and hold a thread that other tasks need
            return None
        if self._container.id and self._host.watch.track(self._container.id).has_no_failing_check:
            return None
        container = await self._container.find()
        if container is None or not container.running or container.health not in ("starting", "unhealthy"):
            return None
        code = container.last_probe_code
        return Startup(container.pid, describe_failed_check(code, container.last_probe) if code else "")

    def _is_visible(self, pid: int) -> bool:
        """Return False if the container's PID is that of another host or PID namespace."""
        return bool(self._container.id and self._container.id in read_kernel_file(f"/proc/{pid}/cgroup"))

    async def set_forwarding(self, is_open: bool) -> None:
        if not is_open:
            await self._host.ports.stop_forwarding(self._context.id)
        elif (container := await self._container.find()) is not None and container.running:
            await self._host.ports.open(self._context.id, container)

    def lift_process_limit(self) -> None:
        self._host.limits.lift(self._container.id)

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
            await self._creation.recheck_host()
            await self._host.adoption.stop_replaced(task.id)
            await self._host.migration.wait_for_swarm_tasks(task.assignment.service)
            if container is not None and container.has_shared_ports:
                await ports.reserve(task.id, task.assignment.service, task.spec)
            if container is not None and self._has_waited_too_long(container):
                await self._kill_prestarted(container)
                container = await self._container.find()
            if container is not None and container.ended:
                self._host.watch.forget(container.id)  # it will be started again
            if container is None or not container.running:
                with self._host.networks.clearing_cache_on_failure():
                    self._started_container = await self._start()
        except TaskFault as fault:
            await ports.release(task.id)
            if fault.retry is Retry.NEVER:
                self._host.container_networks.abort_start(task.id)
            raise
        return self._started_container or container

    def _has_waited_too_long(self, container: ContainerInfo) -> bool:
        """Return True if a container must be started anew, because its health check has been running without the program."""
        if not container.running or not container.health:
            return False
        if self._host.watch.track(container.id).health in ("healthy", "unhealthy"):
            return True
        return time.monotonic() - self._prestarted_at > BRIEF_WAIT_SECONDS

    async def _start(self) -> ContainerInfo | None:
        """Start the container and return its inspect data."""
        watched = self._host.watch.track(self._container.id)
        self._creation.is_fresh = False
        self._host.limits.refresh()  # a predecessor outside the shared cgroup may have just freed its memory
        with translate_errors("agent.docker.start"):
            await self._container.call(self._engine.start, self._container.id)
        self._host.limits.refresh()  # the cgroup may be new
        return await self._container.refresh(watched)

    async def wait(self, on_oom_kills: Callable[[int], None] | None = None) -> ExitStatus:
        if not self._container.id and await self._container.find() is None:
            return _GONE
        if self._unannounced is not None:
            await self._open(self._unannounced)
        with self._host.container_networks.hiding_at_exit(self._context.id):
            return await self._until_ended(on_oom_kills)

    async def _until_ended(self, on_oom_kills: Callable[[int], None] | None) -> ExitStatus:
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

    async def stop(self, may_finish: Callable[[], bool] = bool) -> ExitStatus | None:
        await self._wait_pending()
        container = None if self._container.is_released else self._started_container or await self._container.find()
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
            if may_finish():
                await finish_requests(container.pid, reachable_ports(self.listeners(container.pid)), may_finish)
            grace_seconds = self._context.spec.container.stop_grace_ns / SECOND
            await self._container.signal(watched, container.stop_signal, grace_seconds)
        await self._container.kill(watched)
        return await self._exit(watched)

    async def _kill_prestarted(self, container: ContainerInfo | None) -> None:
        """Kill a container that was started early with its program blocked, and is no longer needed."""
        if container is not None and container.started:
            await self._container.kill(self._host.watch.track(container.id))
            await self._host.container_networks.withdraw(self._context.id)

    async def keep_stopped(self, is_replaced: Callable[[], bool]) -> None:
        await self._wait_pending()
        await keep_stopped(self._context, self._container, self._host.watch, is_replaced)

    async def remove(self) -> None:
        await self._wait_pending()
        for container_id in await self._container.ids():
            if self._container.is_released:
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

    def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        return self._log().read(follow=follow, tail=tail, since=since)

    async def volume_targets(self) -> tuple[str, ...]:
        container = await self._container.find()
        volumes = container.volumes if container is not None else ()
        return tuple(target for target, name in volumes if name == kept_volume(self._context, target))

    async def log_files(self) -> LogFiles | None:
        return await self._log().files()

    def _log(self) -> ContainerLog:
        return ContainerLog(self._host, self._context.spec, self._container, self._started_container)

    async def run(self, command: ExecCommand) -> ExecSession:
        return await DockerExec.begin(self._engine.address, await self._existing_id(), command)

    async def attach(self, rows: int, columns: int) -> ExecSession:
        container_id, spec = await self._existing_id(), self._context.spec.container
        started = partial(self._container.wait_started, self._host.watch.track(container_id))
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

    async def _wait_ready(
        self,
        watched: WatchedContainer,
        on_oom_kills: Callable[[int], None] | None,
        early_ports: tuple[int, ...],
        *,
        early: bool,
    ) -> bool:
        """Wait until a health check passes, and return True if it was an early one. Raises TaskExitedError."""
        check = self._context.spec.container.healthcheck
        start_interval = check.start_interval_ns / SECOND if check is not None else 0.0
        if early or start_interval:
            pauses = CheckPauses(lambda: bool(reachable_ports(self.listeners(watched.pid))))
            probe = passes_early(
                self._engine, self._container, start_interval, partial(self._is_reachable, early_ports), pauses
            )
            await self._wait_for_probe(watched, on_oom_kills, probe, or_healthy=True)
        else:
            await self._wait_until(watched, on_oom_kills, lambda: watched.health == "healthy")
        return watched.health != "healthy"

    def _is_reachable(self, ports: tuple[int, ...], container: ContainerInfo) -> bool:
        """Return True if a container listens on all `ports`, and not only on a loopback address."""
        if not ports:
            return True
        wanted = {container.handle.image_port if port == IMAGE_PORT else port for port in ports}
        return wanted <= reachable_ports(self.listeners(container.pid))

    async def _wait_for_probe(
        self,
        watched: WatchedContainer,
        on_oom_kills: Callable[[int], None] | None,
        probe: Coroutine[None, None, bool],
        *,
        or_healthy: bool,
    ) -> None:
        """Wait until stackd's own `probe` returns True or, with `or_healthy`, Docker's check passes. Raises TaskExitedError."""
        probing = asyncio.create_task(probe)
        probing.add_done_callback(lambda _: watched.notify())
        try:
            await self._wait_until(
                watched,
                on_oom_kills,
                lambda: (or_healthy and watched.health == "healthy") or (probing.done() and probing.result()),
            )
        finally:
            probing.cancel()

    async def _wait_until(
        self, watched: WatchedContainer, on_oom_kills: Callable[[int], None] | None, is_ready: Callable[[], bool]
    ) -> None:
        """Wait until a starting container `is_ready`. Raises TaskExitedError if it exits or becomes unhealthy first."""
        while True:
            change = watched.next_change()
            self._report_oom_kills(watched, on_oom_kills)
            if await self._container.has_ended(watched):
                await self._wait_for_oom_event(watched)
                raise TaskExitedError(await self._exit(watched))
            if watched.health == "unhealthy" and kills_unhealthy(self._context):
                raise TaskExitedError(await self._stop_unhealthy(watched))
            if is_ready():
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
