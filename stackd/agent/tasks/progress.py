"""The assignment and the status of one task, on disk and as reported to the manager.

Invariants: states only increase, and a new state is on disk before it is reported.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from stackd.agent.executor.base import ExitStatus, NeverRanError, TaskHandle
from stackd.agent.tasks.state_store import StoredTask, TaskStateStore
from stackd.api.agent.messages import Assignment
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND, Clock, Duration
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, fault_state, is_terminal, is_valid_transition
from stackd.engine.state.values.write_checks import DataBaseline
from stackd.images.rejected_login import NODE_CREDENTIALS
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.hostnames import has_generated_hostname

log = logging.getLogger(__name__)


class TaskProgress:
    """The only writer of one task's saved state. `report` is called with each new status."""

    def __init__(self, task: StoredTask, store: TaskStateStore, report: Callable[[TaskStatus], None], clock: Clock) -> None:
        self.is_job = task.assignment.desired is TaskState.COMPLETE
        """True if the task has ever been meant to run to completion."""
        self._task = task
        self._store = store
        self._report = report
        self._clock = clock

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
    def has_crashed(self) -> bool:
        """Return True if the task has failed, or has exited although it is no job."""
        return self.status.has_failed or (self.status.state is TaskState.COMPLETE and not self.is_job)

    def set_assignment(self, assignment: Assignment) -> None:
        self.is_job = self.is_job or assignment.desired is TaskState.COMPLETE
        self._task = msgspec.structs.replace(self._task, assignment=assignment)
        try:
            self._store.save(self._task)
        except OSError as exc:
            # A crash would now lose only the assignment, which the manager resends on every connection.
            log.warning("failed to save an assignment: task=%s error=%s", assignment.id, exc)

    def amend(self, status: TaskStatus) -> None:
        """Report new details of the task's status. Its state is unchanged, so the status needn't be saved first."""
        if status != self.status:
            self._task = msgspec.structs.replace(self._task, status=status)
            self._report(status)

    def repeat(self) -> None:
        """Report the unchanged status again."""
        self._report(self.status)

    @contextmanager
    def confirming(self) -> Iterator[None]:
        """Report that the task still runs if its monitor period ends during a block."""
        period, passed = self.status.unconfirmed_ns, max(0, self._clock.now() - self.status.at)
        timer = asyncio.get_running_loop().call_later(
            (period - passed) / SECOND, lambda: self.amend(msgspec.structs.replace(self.status, unconfirmed_ns=Duration(0)))
        )
        try:
            yield
        finally:
            timer.cancel()

    def set_error(self, fault: TaskFault) -> None:
        """Report a transient error without changing the task's state."""
        lacks_image = fault.code.startswith("image.")
        self.amend(msgspec.structs.replace(self.status, at=self._clock.now(), error=fault.message, lacks_image=lacks_image))

    def set_message(self, message: str, *, handle: TaskHandle | None = None) -> None:
        """Update the status message without changing the task's state."""
        if message != self.status.message or self.status.error:
            self._save_and_report(self._next_status(self.status.state, message, self.status.exit_code, handle))

    def transition(
        self,
        state: TaskState,
        message: str,
        *,
        error: str = "",
        exit_code: int | None = None,
        handle: TaskHandle | None = None,
        last_lines: tuple[str, ...] = (),
        is_interrupted: bool = False,
        is_adopted: bool = False,
    ) -> None:
        """Advance the task to a later state. With `is_adopted`, it has reached that state while no agent was watching."""
        status = self._next_status(state, message, exit_code, handle)
        status = msgspec.structs.replace(status, was_found_interrupted=is_interrupted and is_adopted)
        self._advance(msgspec.structs.replace(status, error=error, last_lines=last_lines, is_interrupted=is_interrupted))

    def shut_down(self, ended: ExitStatus | None, last_lines: tuple[str, ...], baseline: DataBaseline | None) -> None:
        """Mark the task as stopped on the manager's order. `ended` is None if it never ran."""
        status = self._next_status(TaskState.SHUTDOWN, "shutdown", None, None)
        if ended is not None:
            status = msgspec.structs.replace(status, exit_code=ended.code, killed_after_ns=ended.killed_after_ns)
        self._advance(msgspec.structs.replace(status, last_lines=last_lines, baseline=baseline))

    def fail(self, fault: TaskFault) -> None:
        """Mark the task as rejected or failed after a permanent error."""
        status = self._next_status(fault_state(self.status.state), self.status.message, self.status.exit_code, None)
        error = f"{fault.message} ({fault.hint})" if fault.hint else fault.message
        status = msgspec.structs.replace(status, never_ran=isinstance(fault, NeverRanError))
        self._advance(msgspec.structs.replace(status, error=error, has_broken_credentials=fault.subject == NODE_CREDENTIALS))

    def _advance(self, status: TaskStatus) -> None:
        if not is_valid_transition(before := self.status.state, status.state):
            raise AssertionError(f"invalid transition of task {self.assignment.id} from {before.word} to {status.state.word}")
        self._save_and_report(status)

    def forget(self) -> None:
        """Delete the task's saved state. Raises OSError."""
        self._store.delete(self.assignment.id)

    def _drop_file(self) -> None:
        try:
            self.forget()
        except OSError as exc:
            raise TaskFault("agent.state.unwritable", f"cannot remove the task's state: {exc}", retry=Retry.LATER) from exc

    def _next_status(self, state: TaskState, message: str, exit_code: int | None, handle: TaskHandle | None) -> TaskStatus:
        before = self.status
        unconfirmed = before.unconfirmed_ns if before.state is state else self.assignment.confirm_after_ns
        return TaskStatus(
            id=before.id,
            state=state,
            at=self._clock.now(),
            message=message,
            exit_code=exit_code,
            container_id=handle.container_id if handle and handle.container_id else before.container_id,
            pid=0 if is_terminal(state) else handle.pid if handle and handle.pid else before.pid,
            hostname=self._hostname_of(handle),
            running_at=before.running_at,
            ports=before.ports,
            data=before.data,
            new_volumes=before.new_volumes,
            file_conflicts=before.file_conflicts,
            outside_data=before.outside_data,
            has_other_files=before.has_other_files,
            container_from=before.container_from,
            oom_kills=before.oom_kills,
            listeners=before.listeners,
            answer=before.answer,
            check_interval_ns=before.check_interval_ns,
            image_port=handle.image_port if handle and handle.image_port else before.image_port,
            mismatched_volumes=(handle and handle.mismatched_volumes) or before.mismatched_volumes,
            unenforced_limits=(handle and handle.unenforced_limits) or before.unenforced_limits,
            unconfirmed_ns=unconfirmed if state is TaskState.RUNNING else Duration(0),
            lacks_image=before.lacks_image and state is TaskState.SHUTDOWN,
            failed_check=before.failed_check if state in (TaskState.STARTING, TaskState.SHUTDOWN) else "",
        )

    def report_hostname(self, handle: TaskHandle) -> None:
        self.amend(msgspec.structs.replace(self.status, hostname=self._hostname_of(handle)))

    def _hostname_of(self, handle: TaskHandle | None) -> str:
        if handle is None or not has_generated_hostname(self.spec):
            return self.status.hostname
        return handle.hostname or self.status.hostname

    def _save_and_report(self, status: TaskStatus) -> None:
        """Save a new status to disk, then report it to the manager.

        A terminal status is reported even if the disk is full. If the task has run, its old file stays, and a restarted agent
        looks the task up on the host. Otherwise the file is deleted, so that a restarted agent doesn't start the task.
        """
        task = msgspec.structs.replace(self._task, status=status)
        try:
            self._store.save(task)
        except OSError as exc:
            if not is_terminal(status.state):
                raise TaskFault("agent.state.unwritable", f"cannot write the task's state: {exc}", retry=Retry.LATER) from exc
            if self.status.state < TaskState.RUNNING and status.exit_code is None:
                self._drop_file()
        self._task = task
        self._report(status)
