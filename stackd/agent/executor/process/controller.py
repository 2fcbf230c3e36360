"""Prepares, starts, stops and removes one task that runs without Docker.

The task's monitor, a per-task process like a containerd shim, does the work and outlives the daemon. This module adapts the
monitor's protocol to the `Controller` interface. State is always read from the task directory and the monitor, so every
operation is idempotent, even across daemon restarts.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NoReturn

import msgspec

from stackd.agent.executor.base import (
    NO_EXTRA_TIME,
    AdoptedTask,
    ExitStatus,
    LocalTasks,
    OnChecking,
    Startup,
    StopTerms,
    TaskContext,
    TaskExitedError,
    TaskHandle,
    UntilListening,
    before_program,
    check_executor,
    with_container,
)
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.exit_status import KILLED_CODE, describe_failed_check, exit_of, stop_signal
from stackd.agent.executor.grace import GracePeriod, handles_signal
from stackd.agent.executor.health import HealthStatus, HealthTracker, ResolvedHealthCheck, resolve_health_check
from stackd.agent.executor.host_policy import check_command_access, check_host_access
from stackd.agent.executor.lifecycle import kills_unhealthy, with_hostname, with_kept_volumes
from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.agent.executor.network.port_checks import find_unusable_port
from stackd.agent.executor.process.attach import ProcessAttachment
from stackd.agent.executor.process.container_api import TargetTask, handle_request
from stackd.agent.executor.process.containers import TaskContainer, is_in_memory
from stackd.agent.executor.process.exec import ProcessExecSession
from stackd.agent.executor.process.exec_plan import plan_command
from stackd.agent.executor.process.freezer import freeze, thaw
from stackd.agent.executor.process.host import ProcessHost, port_fault
from stackd.agent.executor.process.logs import read_log
from stackd.agent.executor.process.monitor_client import MonitorClient, MonitorGone, ended_within
from stackd.agent.executor.process.plan.image_defaults import with_image_defaults
from stackd.agent.executor.process.plan.rootless import check_rootless, image_support_error, with_host_network
from stackd.agent.executor.process.plan.unsupported import (
    check_command,
    check_supported,
    runs_image,
    with_assigned_executor,
)
from stackd.agent.executor.process.prepare import prepare_task
from stackd.agent.executor.process.task_ports import TaskPorts
from stackd.agent.executor.process.task_volumes import TaskVolumes
from stackd.agent.executor.storage import Layer
from stackd.agent.executor.templates import expand_templates
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import Instant
from stackd.engine.state.status import ListeningSocket
from stackd.images.model import Image
from stackd.spec.stack import ContainerSpec
from stackd.spec.templating import uses_task_port
from stackd.util.retry import first_of
from stackd.util.shielding import in_thread

KILL_SECONDS = 15.0
"""Time to wait for a task to exit after SIGKILL. A task that takes longer is stuck in the kernel, and the stop is retried."""


_CGROUP_REMOVE_TIMEOUT_SECONDS = 3.0
"""Time to wait for a cgroup to become removable after its last process was killed."""


async def _prepared_pid(monitor: MonitorClient) -> int:
    """Return the PID of the init process of a task that has its file system but hasn't started, or else 0."""
    try:
        state, pid, _ = (await monitor.request("status")).split(" ")
    except MonitorGone:
        return 0
    return int(pid) if state == "ready" else 0


class ProcessController:
    """Controls the lifecycle of one task that runs as Linux processes without Docker. The `Controller` protocol documents each
    operation.
    """

    def __init__(self, host: ProcessHost, context: TaskContext) -> None:
        self._host = host
        self._context = with_assigned_executor(context)
        self._directory = host.directory(context.id)
        self._files = TaskContainer(self._directory)
        self._ports = TaskPorts(host, self._context)
        self._cached_monitor: MonitorClient | None = None
        self._cause = ""
        self._startup: Startup | None = None
        self._is_paused = False
        self._oom_kills = 0
        self._container = context.spec.container
        image = host.images.claimed(self._directory.path)
        self._set_container_spec(with_image_defaults(self._container, image.settings) if image else self._container)

    def _set_container_spec(self, container: ContainerSpec) -> None:
        """Set the effective container spec, which includes the image's defaults, and derive the health check from it."""
        self._container = container
        self._check = resolve_health_check(container.healthcheck)

    async def adopt(self, *, has_ended: bool = False) -> AdoptedTask | None:
        ended = self._directory.exit()
        if ended is not None:
            await self._ports.withdraw()
            return AdoptedTask(TaskHandle(), running=False, exit=ended)
        monitor = self._monitor()
        if monitor is None and self._directory.started():
            return AdoptedTask(TaskHandle(), running=False, exit=await self._record_lost())
        if monitor is None or self._directory.record() is None:
            await self._undo_preparation()  # the task was never fully prepared
            return None
        state, pid = await self._query_status(monitor)
        if state == "gone":
            return await self.adopt()
        self._oom_kills = self._host.oom_kills(self._context.id)  # an earlier daemon may have reported them
        return AdoptedTask(self._handle(pid), running=state == "running")

    def _handle(self, pid: int = 0) -> TaskHandle:
        record = self._directory.record()
        hostname = (record.hostname or self._context.id[:12]) if record is not None and self._host.isolated else ""
        return TaskHandle(pid=pid, unenforced_limits=self._host.unenforced_limits(self._context.spec.limits), hostname=hostname)

    async def check_ports(self, others: LocalTasks) -> None:
        if unusable := await asyncio.to_thread(find_unusable_port, self._context.spec.ports, others):
            raise port_fault(*unusable)

    async def take_over(self, layer: Layer) -> str:
        place = Path(layer.place)
        if place.parent != self._host.kept or not place.is_dir():
            return "it no longer exists"
        if is_in_memory(place):
            return "its files were in memory"
        if self._files.kept != place:
            await self.remove()
            await in_thread(lambda: self._files.borrow(place))
        return ""

    async def prepare(self) -> TaskHandle:
        if self._monitor() is not None and self._directory.record() is not None:
            return self._handle()
        node = self._host.describe()
        check_executor(self._context, "process")
        assigned_port = 0 if self._host.isolated or not uses_task_port(self._context.spec) else self._host.free_port()
        context = expand_templates(self._context, node, port=assigned_port)
        await check_host_access(context, self._host.hidden)
        rootless = runs_image(context.spec) and not self._host.isolated
        if rootless:
            context = with_host_network(context, image_support_error(self._host.state_dir))
        check_supported(context, node, isolated=self._host.isolated or rootless, has_assigned_port=bool(assigned_port))
        context = with_hostname(context, context.lasting_hostname() or self._files.hostname)
        image = await self._image(context) if runs_image(context.spec) else None
        if image is not None:
            context = with_container(context, with_image_defaults(context.spec.container, image.settings))
            self._set_container_spec(context.spec.container)
        if self._files.kept is not None:
            self._volumes().follow_replica()
        # The spec without the image's defaults decides, as it does for the managers and in `lacks_kept_volume`.
        mounts = with_kept_volumes(self._context, context.spec.container.mounts, self._host.volumes)
        context = with_container(context, msgspec.structs.replace(context.spec.container, mounts=mounts))
        check_command(context.spec)
        if rootless:
            check_rootless(context.spec)
        await self._undo_preparation()
        try:
            self._cached_monitor = await prepare_task(self._host, context, node, image, assigned_port)
        except OSError as error:
            await self._undo_preparation()
            text = f"cannot prepare the task: {error.strerror or error}"
            raise TaskFault("agent.process.prepare", text, retry=Retry.LATER) from error
        except TaskFault:
            await self._undo_preparation()
            raise
        return self._handle()

    async def _image(self, context: TaskContext) -> Image:
        """Return the task's image. A container that was taken over keeps its own, whatever the name means by now."""
        kept = self._files.kept
        claimed = None if kept is None else self._host.images.claimed(kept)
        assignment = context.assignment
        return claimed or await self._host.images.get(context.spec.container, assignment.node_id, assignment.unpin_command)

    async def prestart(self, *, starts_soon: bool = False) -> None:
        """Do nothing: without Docker there is no start-up work to do in advance, because the task's namespaces and filesystem
        were set up when it was created.
        """

    async def release_mounts(self) -> None:
        await self._undo_preparation()

    async def start(
        self,
        on_oom_kills: Callable[[int], None] | None = None,
        *,
        early: bool = False,
        early_ports: tuple[int, ...] = (),
        on_checking: OnChecking | None = None,
        until_listening: UntilListening | None = None,
    ) -> TaskHandle:
        monitor = self._monitor()
        if monitor is None:
            ended = self._directory.exit()
            if ended is not None:
                raise TaskExitedError(ended)
            raise TaskFault("agent.process.missing", "cannot start the task: its monitor process is no longer running")
        state, pid = await self._query_status(monitor) if self._directory.started() else ("ready", 0)
        if state != "running":
            with before_program():
                await in_thread(lambda: self._host.networks.finish_joining(self._context.id))
                pid = await self._start_process(monitor)
        image = self._host.images.claimed(self._directory.path)
        handle = TaskHandle(pid=pid, image_port=image.settings.port if image else 0)
        if self._check is not None:
            if on_checking is not None:
                on_checking(self._check.first_interval_ns)
            self._startup = Startup(pid)
            try:
                await self._until_healthy(monitor, self._check, on_oom_kills)
            finally:
                self._startup = None
        elif self._ports.gets_connections:
            await self._ports.wait_ready(pid)
        if until_listening is not None:
            await first_of(
                until_listening(handle, is_healthy=self._check is not None), self._watch_memory(monitor, on_oom_kills)
            )
            if not monitor.running:
                raise TaskExitedError(await self._exit())
        await self._ports.open()
        return handle

    async def startup(self) -> Startup | None:
        return self._startup

    async def set_forwarding(self, is_open: bool) -> None:
        for change in (self._host.open_ports, self._host.announce) if is_open else (self._host.close_ports,):
            await in_thread(partial(change, self._context.id))

    def lift_process_limit(self) -> None:
        self._host.lift_process_limit(self._context.id)

    def bound_port(self, pid: int, port: int) -> int | None:
        return self._ports.bound_port(port)

    def listeners(self, pid: int) -> tuple[ListeningSocket, ...] | None:
        return self._ports.listeners(pid)

    def handles_stop_signal(self, pid: int) -> bool:
        return handles_signal(pid, self._container.stop_signal)

    async def wait(self, on_oom_kills: Callable[[int], None] | None = None) -> ExitStatus:
        monitor = self._monitor()
        if monitor is not None:
            async with asyncio.TaskGroup() as group:
                watching = group.create_task(self._watch_health(monitor), name=f"health {self._context.id}")
                await self._watch_memory(monitor, on_oom_kills)
                watching.cancel()
        self._report_oom_kills(on_oom_kills)
        return await self._exit()

    async def _watch_memory(self, monitor: MonitorClient, report: Callable[[int], None] | None) -> None:
        """Wait until the task has exited, and meanwhile report out-of-memory kills in its cgroup, if it has one."""
        self._report_oom_kills(report)
        with self._host.oom_watch.watching(lambda: self._report_oom_kills(report)):
            await monitor.ended()

    def _report_oom_kills(self, report: Callable[[int], None] | None) -> None:
        total = self._host.oom_kills(self._context.id)
        if report is not None and total > self._oom_kills:
            report(total - self._oom_kills)
            self._oom_kills = total

    async def stop(self, terms: StopTerms = NO_EXTRA_TIME) -> ExitStatus | None:
        monitor = self._monitor()
        if monitor is not None:
            if self._is_paused:
                await self.resume()  # a paused task cannot handle the stop signal
            await in_thread(lambda: self._host.resolver.hide(self._context.id))
            await self._host.networks.wait_for_batch()
            if self._ports.gets_connections:
                await self._ports.drain(monitor, await self._pid_to_drain(monitor), terms.may_finish)
            grace = GracePeriod(self._container.stop_grace_ns, terms)
            request = f"stop {stop_signal(self._container.stop_signal)} {grace.seconds}"
            await grace.wait(self._terminate(monitor, request, grace.seconds + KILL_SECONDS))
            if grace.is_cut_short:
                await self._terminate(monitor, "kill", KILL_SECONDS)
            if grace.is_over and self._directory.started():
                return grace.explain(await self._exit())
        if self._directory.started():
            return await self._exit()
        await self._ports.withdraw()
        return None

    async def _pid_to_drain(self, monitor: MonitorClient) -> int:
        """Return the task's PID, or 0 if its monitor hangs, which must not keep the task from being stopped."""
        try:
            async with asyncio.timeout(KILL_SECONDS):
                _, pid = await self._query_status(monitor)
        except TimeoutError:
            return 0
        return pid

    async def keep_stopped(self, is_replaced: Callable[[], bool]) -> None:
        """Return at once, because only stackd can start a task of this executor."""

    async def remove(self) -> None:
        await self._release_resources()
        if self._directory.exists():
            await in_thread(self._files.remove_task)

    async def _undo_preparation(self) -> None:
        """Remove all that `prepare` creates. The task keeps a container that it has taken over."""
        await self._release_resources()
        if self._directory.exists():
            await in_thread(self._files.clear_task)

    async def _release_resources(self) -> None:
        monitor = self._monitor()
        if monitor is not None:
            await self._terminate(monitor, "kill", KILL_SECONDS)
        await in_thread(lambda: self._host.release_endpoint(self._context.id))
        deadline = time.monotonic() + _CGROUP_REMOVE_TIMEOUT_SECONDS
        while not self._host.remove_cgroup(self._context.id):
            if time.monotonic() > deadline:
                raise TaskFault(
                    "agent.process.remove",
                    "cannot remove the task: its processes are still running after SIGKILL",
                    retry=Retry.LATER,
                )
            await asyncio.sleep(0.01)
        self._cached_monitor = None

    async def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        monitor = self._monitor() if follow else None
        async for block in read_log(self._directory.path, monitor, tail=tail, since=since):
            yield block

    async def volume_targets(self) -> tuple[str, ...]:
        return self._volumes().kept_targets()

    async def unkept_volumes(self) -> dict[str, Path]:
        return self._volumes().unkept()

    async def lacks_kept_volume(self) -> bool:
        return self._volumes().lacks_kept()

    async def keep_volume(self, target: str, name: str) -> None:
        self._volumes().keep(target, name)

    def _volumes(self) -> TaskVolumes:
        return TaskVolumes(self._host, self._context, self._container.mounts)

    async def log_files(self) -> LogFiles:
        return LogFiles(self._directory.path / "log", LogFormat.LINES)

    async def run(self, command: ExecCommand) -> ExecSession:
        pid = await self.pid()
        if not pid:
            raise TaskFault("agent.command.not_running", "the task is not running")
        if command.allowed is not None:
            context = expand_templates(self._context, self._host.describe())
            await check_command_access(context, command.allowed, self._host.hidden)
        plan = await plan_command(self._host, self._context, self._container, command, pid)
        return await ProcessExecSession.begin(pid, plan, command.rows, command.columns)

    async def attach(self, rows: int, columns: int) -> ExecSession:
        return await ProcessAttachment.begin(self._directory.path, rows, columns)

    async def pause(self) -> None:
        pid = await self.pid()
        if not pid:
            raise TaskFault("agent.task.not_running", "the task is not running")
        self._is_paused = True
        await in_thread(lambda: freeze(pid))

    async def resume(self) -> None:
        if pid := await self.pid():
            await in_thread(lambda: thaw(pid))
        self._is_paused = False

    async def handle_request(self, request: TaskRequest) -> ExecSession:
        monitor, image = self._monitor(), self._host.images.claimed(self._directory.path)
        pid = (await self._query_status(monitor))[1] if monitor is not None else 0
        if monitor is not None and not pid and request.step == "archive":
            pid = await _prepared_pid(monitor)
        if monitor is None or not pid:
            raise TaskFault("agent.command.not_running", "the task is not running")

        async def ended() -> int:
            await monitor.ended()
            return (self._directory.exit() or await self._record_lost()).code

        return handle_request(
            request,
            TargetTask(
                pid=pid,
                id=self._context.id,
                name=self._context.assignment.name,
                root="" if self._host.isolated or image is not None else str(self._files.part("home")),
                user=self._container.user,
                terminal=self._container.tty,
                memory_bytes=self._context.spec.limits.memory_bytes,
                logs=self.logs,
                ended=ended,
            ),
        )

    async def pid(self) -> int:
        monitor = self._monitor()
        return (await self._query_status(monitor))[1] if monitor is not None else 0

    # Starting

    async def _start_process(self, monitor: MonitorClient) -> int:
        """Reserve the task's ports, start the task and return its PID. A port conflict must be detected before the task
        runs.
        """
        try:
            await self._ports.acquire(monitor)
            reply, _, rest = (await monitor.request("start")).partition(" ")
        except MonitorGone:
            await self._raise_task_ended(monitor)
        if reply == "running":
            return int(rest.split()[-1])  # if it was running already, the response is the status, which ends with the PID
        if reply == "failed":
            await monitor.ended()
            await self._ports.withdraw()
            raise TaskFault("agent.process.exec", rest)
        return (await self._query_status(monitor))[1]  # a concurrent call already started the task

    async def _raise_task_ended(self, monitor: MonitorClient) -> NoReturn:
        """Raise TaskExitedError with the task's exit status, after the process that supervises the task disconnected during the
        start.
        """
        await monitor.ended()
        raise TaskExitedError(await self._exit())

    # Health

    async def _until_healthy(
        self, monitor: MonitorClient, check: ResolvedHealthCheck, on_oom_kills: Callable[[int], None] | None
    ) -> None:
        """Wait for the first successful health check. Raises TaskExitedError if the task exits or becomes unhealthy first."""
        tracker = HealthTracker(check, time.monotonic())
        while monitor.running:
            state = await self._probe(monitor, check, tracker)
            if state is HealthStatus.HEALTHY:
                return
            if state is HealthStatus.UNHEALTHY and kills_unhealthy(self._context):
                break
            await ended_within(monitor, tracker.next_delay_seconds)
            self._report_oom_kills(on_oom_kills)
        if monitor.running:
            await self.stop()
        raise TaskExitedError(await self._exit())

    async def _watch_health(self, monitor: MonitorClient) -> None:
        """Run periodic health checks, and stop the task if it becomes unhealthy."""
        if self._check is None:
            return
        tracker = HealthTracker(self._check, time.monotonic(), healthy=True)
        while not await ended_within(monitor, tracker.next_delay_seconds):
            if await self._probe(monitor, self._check, tracker) is HealthStatus.UNHEALTHY and kills_unhealthy(self._context):
                await self.stop()

    async def _probe(self, monitor: MonitorClient, check: ResolvedHealthCheck, tracker: HealthTracker) -> HealthStatus:
        try:
            response = await monitor.request(f"probe {int(check.timeout * 1000)}")
        except MonitorGone:
            return tracker.state
        _, code, *text = response.split(" ", 2)
        state = tracker.record(code == "0" or self._is_paused, time.monotonic())
        if state is HealthStatus.HEALTHY:
            self._startup = None
        else:
            output = f"no answer within {check.timeout:g} s" if code == "-1" else "".join(text)
            self._startup = Startup(self._startup.pid if self._startup else 0, describe_failed_check(int(code), output))
            if state is HealthStatus.UNHEALTHY and kills_unhealthy(self._context):
                self._cause = f"unhealthy container: {output}" if output else "unhealthy container"
        return state

    # Stopping

    async def _terminate(self, monitor: MonitorClient, request: str, timeout_seconds: float) -> None:
        """Send a stop or kill `request` to the process that supervises the task, and kill that process if it doesn't exit in
        time.
        """
        try:
            async with asyncio.timeout(timeout_seconds):
                await monitor.request(request)
                await monitor.ended()
        except MonitorGone:
            await self._kill_monitor(monitor)
        except TimeoutError:
            await self._kill_monitor(monitor)

    async def _kill_monitor(self, monitor: MonitorClient) -> None:
        monitor.kill()
        if not await ended_within(monitor, KILL_SECONDS):
            raise TaskFault(
                "agent.process.stop", f"the task is still running {KILL_SECONDS:.0f} s after SIGKILL", retry=Retry.LATER
            )

    async def _exit(self) -> ExitStatus:
        """Release the ports of an exited task and return its exit status."""
        ended = self._directory.exit() or await self._record_lost()
        await self._ports.withdraw()
        if self._cause:
            return exit_of(ended.code, at=ended.at, cause=self._cause)
        if ended == exit_of(KILLED_CODE, at=ended.at):  # its monitor knows no cause
            return exit_of(KILLED_CODE, at=ended.at, oom=self._host.was_out_of_memory(self._context.id))
        return ended

    async def _record_lost(self) -> ExitStatus:
        """Return the exit status of a task whose supervising process has died, and release its ports. If no status was saved,
        record the task as killed.
        """
        ended = self._directory.exit() or self._directory.write_lost(Instant(time.time_ns()))
        await self._ports.withdraw()
        return ended

    # Status

    def _monitor(self) -> MonitorClient | None:
        """Return a client for the monitor process that supervises the task, or None if that process is not running."""
        if self._cached_monitor is None or not self._cached_monitor.running:
            self._cached_monitor = MonitorClient.find(self._directory)
        return self._cached_monitor

    async def _query_status(self, monitor: MonitorClient) -> tuple[str, int]:
        """Ask the process that supervises the task for its state ("gone" if that process has just exited) and the task's PID (0
        if not running).
        """
        try:
            state, _, pid = (await monitor.request("status")).split(" ")
        except MonitorGone:
            await monitor.ended()
            return "gone", 0
        return state, int(pid) if state == "running" else 0
