"""The state machine of one task. It runs one operation at a time, as chosen by `taskstate.next_step`.

The runner makes no scheduling decisions, such as whether or where a failed task restarts. It turns desired states (`assign`,
`discard`) into executor calls, and their results into statuses. If a new desired state needs a different operation, the current
one is cancelled; operations are idempotent, so partial work is picked up again.

Invariants: states only increase; a status is on disk before it is reported; and a state is saved before the operation that it
announces (STARTING before `start`), so that a restarted agent knows what to look for.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from typing import assert_never

import msgspec

from stackd.agent.executor.base import AdoptedTask, Controller, ExitStatus, TaskContext, TaskExitedError, TaskHandle
from stackd.agent.executor.lifecycle import kills_unhealthy
from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.network.dynamic_ports import Listener
from stackd.agent.executor.pid_limit import is_out_of_processes
from stackd.agent.tasks.observer import TaskObserver
from stackd.agent.tasks.state_store import StoredTask, TaskStateStore
from stackd.api.agent.messages import Assignment
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.time import Clock, Duration
from stackd.engine.state.networks import PREDEFINED
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import (
    EarlyCheck,
    Step,
    TaskState,
    fault_state,
    has_process,
    is_terminal,
    is_valid_transition,
    next_step,
)
from stackd.spec.stack import TaskSpec
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

RETRY_FIRST_SECONDS = 1.0
"""Initial delay before an operation is retried after a transient error (semantics 3.4)."""

RETRY_MAX_SECONDS = 5.0
"""Maximum retry delay. It limits the load on an unavailable Docker Engine without delaying recovery for long."""

_LEASE = "a lease"

Operation = Callable[[], Awaitable[None]]


class TaskRunner:
    """Drives one task through its states. `run()` returns once the task has been completely removed from the host.

    `context` is a live view of the configs, secrets and networks received for the task. `report` is called with each new
    status.
    """

    def __init__(
        self,
        task: StoredTask,
        controller: Controller,
        context: TaskContext,
        store: TaskStateStore,
        report: Callable[[TaskStatus], None],
        clock: Clock,
    ) -> None:
        self.controller = controller
        self.adopted = asyncio.Event()
        """Set after the first attempt to look up the task on the host, whether or not it succeeded."""
        self.is_slot_busy: Callable[[], bool] = lambda: False
        """Returns True while another task of the same slot is still stopping on this node."""
        self.is_volume_locked: Callable[[], bool] = lambda: False
        """Returns True while a volume that the task needs is locked for a backup, restore or move."""
        self.has_lost_network: Callable[[], bool] = lambda: False
        """Returns True if the task shares the network namespace of a task that has ended or is being stopped."""
        self.is_network_in_use: Callable[[], bool] = lambda: False
        """Returns True while another task runs in this task's network namespace."""
        self.fetch_files: Operation = _nothing
        """Downloads the files from the stack's git repository that the task bind-mounts."""
        self.check_volumes: Operation = _nothing
        """Raises TaskFault if a volume doesn't hold the data that the cluster has recorded for it."""
        self.archive_log: Operation = _nothing
        """Keeps the task's log before the task is removed."""
        self.is_restarting = False
        """If True, `run()` returns once the finished task is gone from the host, so that a new runner can take its place."""
        self._observer = TaskObserver(self, controller)
        self._task = task
        self._context = context
        self._store = store
        self._report = report
        self._clock = clock
        self._host_known = task.status.state <= TaskState.ASSIGNED
        self._discarded = False
        self._removed = False
        self._released = False
        self._prepare_again = False
        self._fenced = False
        self._fenced_off = False
        self._is_host_stopping = False
        self._is_job = task.assignment.desired is TaskState.COMPLETE
        self._running: Operation | None = None
        self._scope: asyncio.Timeout | None = None

    @property
    def assignment(self) -> Assignment:
        return self._task.assignment

    @property
    def spec(self) -> TaskSpec:
        return self._task.spec

    @property
    def status(self) -> TaskStatus:
        return self._task.status

    @property
    def listeners(self) -> frozenset[Listener]:
        """Return the host ports that the task publishes."""
        return frozenset((port.protocol, port.published) for port in self._task.spec.ports if port.published)

    def assign(self, assignment: Assignment) -> None:
        """Apply an updated assignment. An assignment with a lower desired state than the current one is stale, and is
        ignored.
        """
        if assignment.desired < self.assignment.desired:
            return
        self._is_job = self._is_job or assignment.desired is TaskState.COMPLETE
        known = msgspec.structs.replace(self.assignment, status=assignment.status)
        if assignment != known:
            self._set_assignment(assignment)

    def amend(self, status: TaskStatus) -> None:
        """Report new details of the task's status. Its state is unchanged, so the status needn't be saved first."""
        if status != self.status:
            self._task = msgspec.structs.replace(self._task, status=status)
            self._report(status)

    def discard(self) -> None:
        """Stop, remove and forget the task, because the manager no longer has it."""
        if not self._discarded:
            self._discarded, self.is_restarting = True, False
            self._set_assignment(msgspec.structs.replace(self.assignment, desired=TaskState.REMOVE))

    @property
    def needs_lease(self) -> bool:
        """Return True if the task is unfinished and has `x-stackd.fence`, so that it must stop if the node is cut off from the
        managers for too long.
        """
        return self._task.spec.fence and not is_terminal(self.status.state)

    def fence(self) -> None:
        """Stop the task or block its start, if it has `x-stackd.fence`. Called when the node has been cut off from the managers
        for so long that they may replace the task.
        """
        if self.needs_lease:
            self._fenced = True
            self._fenced_off = self._fenced_off or self.status.state >= TaskState.STARTING
            self.reconsider()

    def unfence(self) -> None:
        """Allow a task with `x-stackd.fence` to start again, now that a manager acknowledges the node's heartbeats.

        A task that was already being stopped for the lost contact still stops, because its replacement may have started.
        """
        self._fenced = False
        self.reconsider()

    def stop_for_host(self) -> None:
        """Stop the task or block its start, because the host is shutting down. A stop that is already under way continues, so
        that the task gets its stop signal only once.
        """
        is_stopping = self.assignment.desired > TaskState.COMPLETE or self._fenced_off
        self._is_host_stopping = self._is_host_stopping or not is_stopping
        self.reconsider()

    @property
    def is_started(self) -> bool:
        """Return True if the task's program is starting or running."""
        return has_process(self.status.state)

    @property
    def is_removed(self) -> bool:
        """Return True if the task's container or directory is gone from the host."""
        return self._removed

    def reconsider(self) -> None:
        """Cancel the task's current lifecycle step (such as prepare or start) if its desired state now calls for another."""
        if self._running is not None and self._scope is not None and self._running != self._operation():
            self._running = None
            self._scope.reschedule(asyncio.get_running_loop().time())

    async def run(self) -> None:
        """Drive the task through its states until the manager has deleted it and it is removed from the host. Cancelling this
        leaves the task's container running.
        """
        if self._host_known:
            self.adopted.set()
        while not self._released:
            await self._perform(self._operation())

    def _set_assignment(self, assignment: Assignment) -> None:
        self._task = msgspec.structs.replace(self._task, assignment=assignment)
        try:
            self._store.save(self._task)
        except OSError as exc:
            # A crash would now lose only the assignment, which the manager resends on every connection.
            log.warning("failed to save an assignment: task=%s error=%s", assignment.id, exc)
        self.reconsider()

    def _operation(self) -> Operation:
        """Return the lifecycle step (such as prepare, start or stop) that the task's current and desired states call for."""
        if not self._host_known:
            return self._adopt
        is_wanted = self.assignment.desired <= TaskState.COMPLETE
        if (self._is_host_stopping or not is_wanted) and self.is_started and self.is_network_in_use():
            return self._await_network_users
        if self._is_host_stopping and self.is_started:
            return self._stop_for_host
        if self._is_host_stopping and not is_terminal(self.status.state) and self.assignment.desired <= TaskState.COMPLETE:
            return self._idle
        if self._fenced_off and not is_terminal(self.status.state) and self.assignment.desired <= TaskState.COMPLETE:
            return self._fence_off
        if is_wanted and not is_terminal(self.status.state) and self.has_lost_network():
            return self._stop_without_network
        match next_step(self.status.state, self.assignment.desired):
            case Step.ACCEPT:
                return self._accept
            case Step.PREPARE if self.is_volume_locked():
                return self._await_volume
            case Step.PREPARE:
                return self._when_dependencies_arrive(self._prepare)
            case Step.HOLD_READY:
                return self._when_dependencies_arrive(self._restore_ready) if self._prepare_again else self._hold
            case Step.START if self._fenced:
                return self._await_lease
            case Step.START if self.status.state < TaskState.STARTING and self.is_slot_busy():
                return self._await_predecessor
            case Step.START if self.status.state < TaskState.STARTING and self.is_volume_locked():
                return self._await_volume
            case Step.START:
                return self._when_dependencies_arrive(self._restore_ready) if self._prepare_again else self._start
            case Step.WAIT:
                return self._wait
            case Step.STOP:
                return self._stop
            case Step.NOTHING:
                return self._operation_when_finished()
            case unknown:
                assert_never(unknown)

    def _when_dependencies_arrive(self, operation: Operation) -> Operation:
        return self._await_dependencies if self.missing() else operation

    def _operation_when_finished(self) -> Operation:
        """Return the next lifecycle step of a finished task: remove its container, delete its saved state, or wait. The
        container and its logs are kept until the manager deletes the task.
        """
        if (self.is_restarting or self.assignment.desired == TaskState.REMOVE) and not self._removed:
            return self._remove
        return self._forget if self._discarded or self.is_restarting else self._idle

    async def _perform(self, operation: Operation) -> None:
        """Run one lifecycle step of the task, retrying transient errors until it finishes or the desired state calls for
        another.
        """
        self._running = operation
        try:
            async with asyncio.timeout(None) as self._scope:
                await self._retry(operation)
        except TimeoutError:
            pass  # interrupted by `reconsider`; `_retry` itself never raises TimeoutError
        finally:
            self._running = None

    @property
    def _always_retried(self) -> tuple[Operation, ...]:
        """Return the lifecycle steps that are retried even after permanent errors. A task that can't be stopped may still be
        running.
        """
        return self._adopt, self._stop, self._fence_off, self._stop_for_host, self._stop_without_network, self._remove

    async def _retry(self, operation: Operation) -> None:
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS)
        while True:
            try:
                return await operation()
            except TaskFault as exc:
                fault = exc
            except Exception as exc:
                fault = _fault_of(exc)
                if fault.retry is Retry.NEVER:
                    log.exception("task operation failed unexpectedly: task=%s operation=%s", self.assignment.name, operation)
            if fault.retry is Retry.NEVER and operation not in self._always_retried:
                operation = functools.partial(self._fail, fault)
                continue
            self._report_transient(fault)
            await asyncio.sleep(backoff.next_delay())

    async def _adopt(self) -> None:
        """Find out whether the task's container exists, runs or has exited, for example after an agent restart, and update the
        task's status. This precedes every other lifecycle step.
        """
        try:
            found = await self.controller.adopt()
        finally:
            self.adopted.set()
        self._host_known = True
        state = self.status.state
        if is_terminal(state):
            return
        if found is not None and found.exit is not None:
            await self._finish(found.exit, found.handle)
        elif _is_lost(state, found):
            self._transition(TaskState.FAILED, "adopted", error="the task no longer exists on the host")
        elif found is None:
            self._prepare_again = state == TaskState.READY

    async def _accept(self) -> None:
        self._transition(TaskState.ACCEPTED, "accepted")

    @property
    def waits_for(self) -> str:
        """Return a description of what the task needs from a manager to continue, or "" if it isn't blocked."""
        if self._running == self._await_lease:
            return _LEASE
        return self.missing() if self._running == self._await_dependencies else ""

    def missing(self) -> str:
        """Return a description of the configs, secrets and networks that the manager hasn't sent yet, or ""."""
        container = self._task.spec.container
        files = sum(ref.digest not in self._context.files for ref in (*container.configs, *container.secrets))
        known = self._context.networks.keys() | PREDEFINED
        networks = sum(attachment.network not in known for attachment in self._task.spec.networks)
        parts = [f"{files} configs or secrets"] if files else []
        return " and ".join([*parts, f"{networks} networks"] if networks else parts)

    async def _await_dependencies(self) -> None:
        self._set_message(f"waiting for {self.missing()} from the manager")
        await self._idle()

    async def _await_lease(self) -> None:
        self._set_message(f"waiting for {_LEASE} from the manager")
        await self._idle()

    async def _await_predecessor(self) -> None:
        self._set_message("waiting for the previous task in this slot to stop")
        await self._idle()

    async def _await_network_users(self) -> None:
        self._set_message("waiting for other tasks in this task's network namespace to stop")
        await self._idle()

    async def _await_volume(self) -> None:
        self._set_message("waiting for a volume backup or restore to finish")
        await self._idle()

    async def _prepare(self) -> None:
        if self.status.state < TaskState.PREPARING:
            self._transition(TaskState.PREPARING, "preparing")
        await self.check_volumes()
        await self.fetch_files()
        handle = await self.controller.prepare()
        self._transition(TaskState.READY, "prepared", handle=handle)

    async def _restore_ready(self) -> None:
        """Create a READY task's container again, because it disappeared while the agent was down. The task's state stays
        READY.
        """
        await self.check_volumes()
        await self.fetch_files()
        handle = await self.controller.prepare()
        self._prepare_again = False
        self._set_message("prepared", handle=handle)

    async def _hold(self) -> None:
        await self.controller.prestart()
        await self._idle()

    async def _start(self) -> None:
        if self.status.state < TaskState.STARTING:
            await self.check_volumes()
            self._transition(TaskState.STARTING, "starting")
        try:
            with self._observer.watching_startup():
                early_check = self.assignment.early_check
                handle = await self.controller.start(
                    self._count_oom_kills, early=early_check is not None, on_checking=self._report_checking
                )
                if handle.is_early and early_check is EarlyCheck.SERVE:
                    message = "serving, and waiting for a regular health check"
                    self.amend(msgspec.structs.replace(self.status, serves_early=True, message=message))
                    handle = await self.controller.start(self._count_oom_kills)
        except TaskExitedError as ended:  # it exited during startup, but still has an exit code
            await self._finish(ended.exit)
            return
        self._transition(TaskState.RUNNING, "started", handle=handle)

    def _report_checking(self, interval: Duration) -> None:
        self.amend(msgspec.structs.replace(self.status, check_interval_ns=interval))

    async def _wait(self) -> None:
        if self._is_job:
            watching = None if self.spec.container.attached else self._observer.watching_job()
        else:
            watching = self._observer.watching_sockets() if self.spec.ports or self.assignment.attachments else None
        with watching or nullcontext(), nullcontext() if kills_unhealthy(self._context) else self._observer.watching_health():
            ended = await self.controller.wait(self._count_oom_kills)
        await self._finish(ended)

    def _count_oom_kills(self, number: int) -> None:
        """Report that the kernel's OOM killer has killed more of the task's processes."""
        self.amend(msgspec.structs.replace(self.status, oom_kills=self.status.oom_kills + number))

    async def _stop(self) -> None:
        """Stop the task. Its state becomes SHUTDOWN regardless of its exit code (semantics 18)."""
        untouched = self.status.state <= TaskState.ACCEPTED
        is_canary = self.assignment.is_canary and self.status.state is TaskState.RUNNING
        lines = await self._observer.last_lines() if is_canary else self.status.last_lines
        ended = None if untouched else await self.controller.stop()
        if ended is not None and self._is_job:  # the run may have timed out
            lines = await self._observer.last_lines()
        self._transition(TaskState.SHUTDOWN, "shutdown", exit_code=None if ended is None else ended.code, last_lines=lines)

    async def _fence_off(self) -> None:
        """Stop the task because this node is cut off from the managers, and another node may soon run its replacement. The
        manager didn't request the stop, so the task is FAILED.
        """
        ended = await self.controller.stop()
        error = "fenced: this node was cut off from the cluster for longer than its heartbeat lease"
        self._transition(TaskState.FAILED, "fenced", error=error, exit_code=None if ended is None else ended.code)

    async def _stop_for_host(self) -> None:
        """Stop the task because the host is shutting down. Unless the manager has asked for that meanwhile, the task is FAILED
        whatever its exit code, so that it is restarted.
        """
        ended = await self.controller.stop()
        exit_code = None if ended is None else ended.code
        if self.assignment.desired > TaskState.COMPLETE:
            self._transition(TaskState.SHUTDOWN, "shutdown", exit_code=exit_code)
        else:
            self._transition(TaskState.FAILED, "shutdown", error="stopped because the host shut down", exit_code=exit_code)

    async def _stop_without_network(self) -> None:
        """Stop the task because the task whose network namespace it shares is ending.

        It is marked FAILED, so that it is restarted.
        """
        ended = await self.controller.stop()
        error = f"stopped together with the task of service {self.spec.network_of}, whose network it shared"
        self._transition(TaskState.FAILED, "shutdown", error=error, exit_code=None if ended is None else ended.code)

    async def _remove(self) -> None:
        await self.archive_log()
        await self.controller.remove()
        self._removed = True

    async def _forget(self) -> None:
        if not self.is_restarting:
            self._store.delete(self.assignment.id)
        self._released = True

    async def _idle(self) -> None:
        """Do nothing until a change of the task's desired state cancels this wait."""
        await asyncio.get_running_loop().create_future()

    async def _finish(self, ended: ExitStatus, handle: TaskHandle | None = None) -> None:
        has_failed = ended.code != 0 or bool(ended.error)
        state = TaskState.FAILED if has_failed else TaskState.COMPLETE
        lines = await self._observer.last_lines() if has_failed or not self._is_job else ()  # only a job is meant to exit
        if ended.oom and not self.status.oom_kills:
            self._count_oom_kills(1)
        self._transition(state, "finished", error=ended.error, exit_code=ended.code, handle=handle, last_lines=lines)

    async def _fail(self, fault: TaskFault) -> None:
        """Mark the task as rejected or failed after a permanent error."""
        before = self.status
        error = f"{fault.message} ({fault.hint})" if fault.hint else fault.message
        self._transition(fault_state(before.state), before.message, error=error, exit_code=before.exit_code)
        log.info(
            "task operation failed, not retrying: task=%s code=%s error=%s", self.assignment.name, fault.code, fault.message
        )

    def _report_transient(self, fault: TaskFault) -> None:
        """Report a transient error without changing the task's state. A finished task keeps the error that it ended with."""
        if is_terminal(self.status.state):
            log.debug("cleanup failed, retrying: task=%s code=%s error=%s", self.assignment.name, fault.code, fault.message)
        elif self.status.error != fault.message:
            log.info(
                "task operation failed, retrying: task=%s code=%s error=%s", self.assignment.name, fault.code, fault.message
            )
            self.amend(msgspec.structs.replace(self.status, at=self._clock.now(), error=fault.message))

    def _set_message(self, message: str, *, handle: TaskHandle | None = None) -> None:
        """Update the status message without changing the task's state."""
        if message != self.status.message or self.status.error:
            self._save_and_report(self.status.state, message, "", self.status.exit_code, handle)

    def _transition(
        self,
        state: TaskState,
        message: str,
        *,
        error: str = "",
        exit_code: int | None = None,
        handle: TaskHandle | None = None,
        last_lines: tuple[str, ...] = (),
    ) -> None:
        """Advance the task to a later state."""
        if not is_valid_transition(self.status.state, state):
            raise AssertionError(
                f"invalid transition of task {self.assignment.id} from {self.status.state.word} to {state.word}"
            )
        self._save_and_report(state, message, error, exit_code, handle, last_lines)

    def _drop_file(self) -> None:
        try:
            self._store.delete(self.assignment.id)
        except OSError as exc:
            raise TaskFault("agent.state.unwritable", f"cannot remove the task's state: {exc}", retry=Retry.LATER) from exc

    def _save_and_report(
        self,
        state: TaskState,
        message: str,
        error: str,
        exit_code: int | None,
        handle: TaskHandle | None,
        last_lines: tuple[str, ...] = (),
    ) -> None:
        """Save a new status to disk, then report it to the manager.

        A terminal status is reported even if the disk is full. If the task has run, its old file stays, and a restarted agent
        looks the task up on the host. Otherwise the file is deleted, so that a restarted agent doesn't start the task.
        """
        before = self.status
        status = TaskStatus(
            id=before.id,
            state=state,
            at=self._clock.now(),
            message=message,
            error=error,
            exit_code=exit_code,
            container_id=handle.container_id if handle and handle.container_id else before.container_id,
            pid=0 if is_terminal(state) else handle.pid if handle and handle.pid else before.pid,
            running_at=before.running_at,
            ports=before.ports,
            last_lines=last_lines,
            oom_kills=before.oom_kills,
            check_interval_ns=before.check_interval_ns,
            image_port=handle.image_port if handle and handle.image_port else before.image_port,
            failed_check=before.failed_check if state in (TaskState.STARTING, TaskState.SHUTDOWN) else "",
        )
        task = msgspec.structs.replace(self._task, status=status)
        try:
            self._store.save(task)
        except OSError as exc:
            if not is_terminal(state):
                raise TaskFault("agent.state.unwritable", f"cannot write the task's state: {exc}", retry=Retry.LATER) from exc
            if before.state < TaskState.RUNNING and exit_code is None:
                self._drop_file()
        self._task = task
        self._report(status)


async def _nothing() -> None:
    """Do nothing. This is the default for the task runner's optional callbacks."""


def _fault_of(error: Exception) -> TaskFault:
    """Convert an exception from an executor to a TaskFault.

    A full disk and the process limit are transient. A StackdError keeps its own retry policy, and anything else is an internal
    error.
    """
    if isinstance(error, StackdError):
        return TaskFault(error.code, error.message, hint=error.hint, retry=error.retry)
    if is_disk_full(error):
        return TaskFault("agent.host.no_room", f"no space left on the host's disk: {error}", retry=Retry.LATER)
    if isinstance(error, BlockingIOError) or is_out_of_processes(error):
        return TaskFault("agent.host.no_processes", f"no more processes can be created on the host: {error}", retry=Retry.LATER)
    return TaskFault("agent.executor.broken", f"internal error: {type(error).__name__}: {error}")


def _is_lost(state: TaskState, found: AdoptedTask | None) -> bool:
    """Return True if a task that was started no longer exists on the host, or exists but has never run."""
    if state == TaskState.RUNNING:
        return found is None or not found.running
    return state == TaskState.STARTING and found is None
