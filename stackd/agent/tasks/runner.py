"""The state machine of one task. It runs one action at a time, as chosen by `next_action`, and retries transient errors.

The runner makes no scheduling decisions, such as whether or where a failed task restarts. If a new desired state or an order of
the node needs a different action, the current one is cancelled.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from typing import assert_never

import msgspec

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.network.dynamic_ports import Listener
from stackd.agent.executor.pid_limit import is_out_of_processes
from stackd.agent.executor.secret_variables import hide_secret_program
from stackd.agent.executor.storage import StorageBackend
from stackd.agent.tasks.next_action import LocalOrders, Operation, Presence, Surroundings, Wait, next_action
from stackd.agent.tasks.operations import TaskHooks, TaskOperations
from stackd.agent.tasks.progress import TaskProgress
from stackd.api.agent.messages import Assignment
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.engine.state.services.restart_rules import allows_restart
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, has_process, is_terminal
from stackd.engine.state.values.write_checks import WriteFinding
from stackd.spec.stack import TaskSpec
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

RETRY_FIRST_SECONDS = 1.0
"""Initial delay before an operation is retried after a transient error (semantics 3.4)."""

RETRY_MAX_SECONDS = 5.0
"""Maximum retry delay. It limits the load on an unavailable Docker Engine without delaying recovery for long."""

_ALWAYS_RETRIED = frozenset(
    {
        Operation.ADOPT,
        Operation.STOP,
        Operation.FENCE_OFF,
        Operation.STOP_FOR_HOST,
        Operation.STOP_WITHOUT_NETWORK,
        Operation.KEEP_STOPPED,
        Operation.RELEASE_MOUNTS,
        Operation.REMOVE,
    }
)
"""The operations that are retried even after permanent errors. A task that can't be stopped may still be running."""


class TaskRunner:
    """Drives one task through its states. `run()` returns once the task has been completely removed from the host."""

    def __init__(
        self, task: TaskProgress, controller: Controller, context: TaskContext, node: Surroundings, hooks: TaskHooks
    ) -> None:
        self.controller = controller
        self.adopted = asyncio.Event()
        """Set after the first attempt to look up the task on the host, whether or not it succeeded."""
        self._task = task
        self._node = node
        self._files = context.files
        self._operations = TaskOperations(task, controller, context, hooks)
        self._orders = LocalOrders()
        self._archive_log = hooks.archive_log
        self.written_files = hooks.files
        self._removing = asyncio.Lock()
        """Keeps `remove_layer` away from a new container that gets this task's ID."""
        self._released = False
        self._removed = asyncio.Event()
        self._running: Operation | Wait | None = None
        self._scope: asyncio.Timeout | None = None
        self._awaited_mirror = ""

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

    @property
    def needs_lease(self) -> bool:
        """Return True if the task is unfinished and has `x-stackd.fence`, so that it must stop if the node is cut off from the
        managers for too long.
        """
        return self._task.spec.fence and not is_terminal(self.status.state)

    @property
    def is_started(self) -> bool:
        """Return True if the task's program is starting or running."""
        return has_process(self.status.state)

    @property
    def has_mounts(self) -> bool:
        """Return True if the task has its volumes mounted, or may be mounting them."""
        return self.is_started or (self._operations.has_mounts and not is_terminal(self.status.state))

    @property
    def is_stopping(self) -> bool:
        """Return True if the task's program still runs, and is meant to end."""
        return self.is_started and (self._orders.is_host_stopping or self.assignment.desired > TaskState.COMPLETE)

    @property
    def is_removed(self) -> bool:
        """Return True if the task's container or directory is gone from the host."""
        return self._operations.presence is Presence.REMOVED

    @property
    def lacks_container(self) -> bool:
        """Return True if the task is READY, and has yet to get its container."""
        return self.status.state is TaskState.READY and self._operations.presence is Presence.LOST

    @property
    def is_restarting(self) -> bool:
        return self._orders.is_restarting

    @property
    def waits_for(self) -> str:
        """Return a description of what the task needs from a manager to continue, or "" if it isn't blocked."""
        if self._running is Wait.LEASE:
            return "a lease"
        if self._running is Wait.MIRROR:
            return self._awaited_mirror
        return self.missing() if self._running is Wait.INPUTS else ""

    def extended_grace_ns(self) -> int:
        """Return the task's longer grace period, or 0. The managers count on its own period once it is fenced off."""
        return 0 if self._orders.is_fenced_off else self.assignment.extended_grace_ns

    def secret_values(self) -> list[bytes]:
        """Return the contents of the task's secrets and encrypted variables."""
        return [self._files[secret.digest] for secret in self.spec.container.secrets if secret.digest in self._files]

    def missing(self) -> str:
        """Return a description of the configs, secrets and networks that the manager hasn't sent yet, or ""."""
        return self._node.missing_inputs()

    def assign(self, assignment: Assignment) -> None:
        """Apply an updated assignment. An assignment with a lower desired state than the current one is stale, and is
        ignored.
        """
        if assignment.desired < self.assignment.desired:
            return
        known = msgspec.structs.replace(self.assignment, status=assignment.status)
        if assignment != known:
            self._task.set_assignment(assignment)
            self._operations.follow_assignment()
            self.reconsider()

    def report_finding(self, finding: WriteFinding) -> None:
        self._task.amend(msgspec.structs.replace(self.status, write_finding=finding))

    def discard(self) -> None:
        """Stop, remove and forget the task, because the manager no longer has it."""
        if not self._orders.is_discarded:
            self._orders.is_discarded, self._orders.is_restarting = True, False
            self._task.set_assignment(msgspec.structs.replace(self.assignment, desired=TaskState.REMOVE))
            self.reconsider()

    async def remove_layer(self, storage: StorageBackend) -> None:
        """Free the disk space of the task if it has ended. Raises StackdError or OSError."""
        async with self._removing:
            if is_terminal(self.status.state) and not self.is_removed:
                await storage.remove_layer(self.assignment.id, self._archive_log)

    async def vacate(self) -> None:
        """Remove the ended task from the host now, so that a successor can have its container."""
        self._orders.is_vacating = True
        self.reconsider()
        await self._removed.wait()

    def set_restarting(self, is_restarting: bool) -> None:
        """If True, make `run()` return once the finished task is gone from the host, for a new runner to take its place."""
        self._orders.is_restarting = is_restarting

    def fence(self) -> None:
        """Stop the task or block its start, if it has `x-stackd.fence`. Called when the node has been cut off from the managers
        for so long that they may replace the task.
        """
        if self.needs_lease:
            self._orders.is_fenced = True
            self._orders.is_fenced_off = self._orders.is_fenced_off or self.status.state >= TaskState.STARTING
            self.reconsider()

    def explain_kill(self, reason: str) -> None:
        """Note why the node is killing the task's processes, so that its end doesn't count as its own failure."""
        self._operations.kill_reason = reason

    def unfence(self) -> None:
        """Allow a task with `x-stackd.fence` to start again, now that a manager acknowledges the node's heartbeats.

        A task that was already being stopped for the lost contact still stops, because its replacement may have started.
        """
        self._orders.is_fenced = False
        self.reconsider()

    def stop_for_host(self) -> None:
        """Stop the task or block its start, because the host is shutting down. A stop that is already under way continues, so
        that the task gets its stop signal only once.
        """
        self._orders.is_hurried = True
        is_stopping = self.assignment.desired > TaskState.COMPLETE or self._orders.is_fenced_off
        self._orders.is_host_stopping = self._orders.is_host_stopping or not is_stopping
        self.reconsider()

    def reconsider(self) -> None:
        """Cancel the task's current action (such as prepare or start) if its desired state now calls for another."""
        if self._running is None or self._scope is None:
            return
        has_other_reason = self._running is Wait.MIRROR and self._node.awaited_mirror() != self._awaited_mirror
        if has_other_reason or self._running != self._next_action():
            self._running = None
            self._scope.reschedule(asyncio.get_running_loop().time())

    async def run(self) -> None:
        """Drive the task through its states until the manager has deleted it and it is removed from the host. Cancelling this
        leaves the task's container running.
        """
        if self._operations.presence is not Presence.UNKNOWN:
            self.adopted.set()
        while not self._released:
            await self._perform(self._next_action())

    def _next_action(self) -> Operation | Wait:
        task = self.assignment
        return next_action(
            self.status.state,
            task.desired,
            self._operations.presence,
            self._orders,
            self._node,
            starts_soon=task.starts_soon,
            has_mounts=self._operations.has_mounts,
        )

    async def _perform(self, action: Operation | Wait) -> None:
        """Run one action of the task, retrying transient errors until it finishes or the desired state calls for another."""
        self._running = action
        if action in (Operation.STOP, Operation.STOP_FOR_HOST):
            self._orders.has_begun_stop = True
        try:
            async with asyncio.timeout(None) as self._scope:
                await self._retry(action)
        except TimeoutError:
            pass  # interrupted by `reconsider`; `_retry` itself never raises TimeoutError
        finally:
            self._running = None

    async def _retry(self, action: Operation | Wait) -> None:
        attempt = functools.partial(self._attempt, action)
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS)
        while True:
            try:
                return await attempt()
            except TaskFault as exc:
                fault = exc
            except Exception as exc:
                fault = _fault_of(exc)
                if fault.retry is Retry.NEVER:
                    log.exception("task operation failed unexpectedly: task=%s operation=%s", self.assignment.name, action.name)
            fault.message = hide_secret_program(fault.message, self.spec.container, self._files)
            if fault.retry is Retry.NEVER and action not in _ALWAYS_RETRIED:
                attempt = functools.partial(self._fail, fault)
                continue
            self._report_transient(fault)
            await asyncio.sleep(backoff.next_delay())

    async def _attempt(self, action: Operation | Wait) -> None:
        match action:
            case Wait():
                self._awaited_mirror = self._node.awaited_mirror()
                if action is not Wait.IDLE:
                    self._task.set_message(action.value.format(missing=self.missing(), mirror=self._awaited_mirror))
                await _until_cancelled()
            case Operation.ADOPT:
                await self._operations.adopt(self.adopted)
            case Operation.ACCEPT:
                await self._operations.accept()
            case Operation.PREPARE:
                await self._operations.prepare()
            case Operation.PREPARE_AGAIN:
                await self._operations.prepare_again()
            case Operation.RELEASE_MOUNTS:
                await self._operations.release_mounts()
            case Operation.HOLD_READY:
                await self.controller.prestart()
                await _until_cancelled()
            case Operation.EXPECT_START:
                await self.controller.prestart(starts_soon=True)
                await _until_cancelled()
            case Operation.START:
                await self._operations.start()
            case Operation.WATCH:
                await self._operations.watch()
            case Operation.STOP:
                await self._operations.stop(lambda: self._orders.is_hurried, self.extended_grace_ns)
            case Operation.FENCE_OFF:
                await self._operations.fence_off()
            case Operation.STOP_FOR_HOST:
                await self._operations.stop_for_host()
            case Operation.STOP_WITHOUT_NETWORK:
                await self._operations.stop_without_network()
            case Operation.KEEP_STOPPED:
                await self.controller.keep_stopped(self._is_replaced)
                await _until_cancelled()
            case Operation.REMOVE:
                async with self._removing:
                    await self._operations.remove()
                self._removed.set()
            case Operation.FORGET:
                if not self.is_restarting:
                    self._task.forget()
                self._released = True
            case unknown:
                assert_never(unknown)

    def _is_replaced(self) -> bool:
        """Return True if the cluster has stopped this ended task, or runs another in its place."""
        if self.status.state not in SELF_TERMINATED or self._node.is_slot_taken():
            return True
        if self.assignment.desired <= TaskState.COMPLETE:
            return False  # a finished job, or a task whose end no leader has seen
        return allows_restart(self.spec.restart, self.status, self.assignment.restarts)

    async def _fail(self, fault: TaskFault) -> None:
        self._task.fail(fault)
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
            self._task.set_error(fault)


async def _until_cancelled() -> None:
    await asyncio.get_running_loop().create_future()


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
