"""Handlers that start, follow and stop runs of jobs. A run's output is its tasks' logs from their first line."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from itertools import groupby

from stackd.api.control.runs import FOLLOW_RUN, NOTICE, START_RUN, STOP_RUN, RunOutput, RunRequest, StartedRun
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import ServiceId, TaskId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import StartRun, StopRun
from stackd.engine.orchestrate.triggered_jobs import tasks_of_run
from stackd.engine.slots.jobs.attempts import finishing_job
from stackd.engine.slots.slots import is_down
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.manager.control.log_targets import check_may_read_output
from stackd.manager.core.lookup import find_service
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.jobs.results import outcome_of
from stackd.manager.views.images.newer_images import kept_build_warnings
from stackd.manager.views.services.runs import wait_reason
from stackd.util.retry import wait_event

CHECK_SECONDS = 0.1
"""Interval at which the state of a job run is checked while a client follows its output."""

RETRY_SECONDS = 1.0
"""Delay before the log of a running task is requested again after an error."""


class RunHandlers:
    """RPC handlers for runs of jobs."""

    def __init__(self, writer: Writer, session_of: SessionLookup, tags: TagResolver) -> None:
        self._tags = tags
        self._writer = writer
        self._session_of = session_of

    @handles(START_RUN)
    async def start(self, request: RunRequest, caller: Caller) -> StartedRun:
        name = find_service(self._writer.view, request.name).name
        build = await self._tags.local_build(name)
        await self._writer.execute(StartRun(name=name, principal=caller.principal, build=build))
        job = find_service(self._writer.view, name)
        warnings = tuple(kept_build_warnings(self._writer.view, job, build))
        return StartedRun(name=name, iteration=job.iteration, is_triggered=job.is_triggered, warnings=warnings)

    @handles(STOP_RUN)
    async def stop(self, request: RunRequest, caller: Caller) -> Empty:
        name = (finishing_job(self._writer.view, request.name) or find_service(self._writer.view, request.name)).name
        await self._writer.execute(StopRun(name=name, principal=caller.principal, iteration=request.iteration))
        return Empty()

    @handles(FOLLOW_RUN)
    async def follow(self, request: RunRequest, caller: Caller) -> AsyncIterator[RunOutput]:
        job = find_service(self._writer.view, request.name)
        check_may_read_output(self._writer.view, caller, job.stack)
        follower = _RunFollower(self._writer, self._session_of, dict(request.seen_ns))
        following = asyncio.create_task(follower.follow(job.id, request.iteration or job.iteration), name="follow a run")
        try:
            while (output := await follower.outputs.get()) is not None:
                yield output
            yield await following
        finally:
            following.cancel()


class _RunFollower:
    """Puts the output of a run's tasks into `outputs`, followed by None. `seen` has the time of each task's last known line."""

    def __init__(self, writer: Writer, session_of: SessionLookup, seen: dict[str, int]) -> None:
        self.outputs: asyncio.Queue[RunOutput | None] = asyncio.Queue(16)
        self._writer = writer
        self._session_of = session_of
        self._seen = seen
        self._readers: dict[TaskId, asyncio.Task[None]] = {}
        self._is_over = asyncio.Event()

    async def follow(self, service_id: ServiceId, iteration: int) -> RunOutput:
        """Stream a job run's output until the run has ended and all its logs are read, and return the final message."""
        try:
            last = await self._watch(service_id, iteration)
            self._is_over.set()
            await asyncio.gather(*self._readers.values())
        except Exception:
            await self.outputs.put(None)
            raise
        finally:
            for reader in self._readers.values():
                reader.cancel()
        await self.outputs.put(None)
        return last

    async def _watch(self, service_id: ServiceId, iteration: int) -> RunOutput:
        told = ""
        await self.outputs.put(RunOutput())  # tells a reconnecting client that it has reached the leader
        while self._writer.is_leader:
            view, index = self._writer.view, self._writer.applied.index
            job, outcome = view.services.get(service_id), outcome_of(view, service_id, iteration)
            for task in tasks_of_run(view, job, iteration) if job is not None else ():
                if task.id not in self._readers and task.node_id and view.status_of(task.id).state > TaskState.STARTING:
                    self._readers[task.id] = asyncio.create_task(self._read(task), name=f"log of {task.id}")
            if outcome is not None:
                self._drop_running()
                return RunOutput(exit_code=outcome.exit_code, error=outcome.error)
            if job is not None and (why := wait_reason(view, job)) not in ("", told):
                told = why
                await self.outputs.put(RunOutput(stream=NOTICE, data=why.encode()))
            await asyncio.sleep(CHECK_SECONDS)
            await wait_for_entry(self._writer, index)
        raise Unavailable("manager.no_leader", "this manager is no longer the leader", hint="try again in a moment")

    def _drop_running(self) -> None:
        """Stop reading the logs of tasks that are still running after the job run has its result, such as retries, or whose
        node is lost.
        """
        view = self._writer.view
        for task_id in [one for one in self._readers if one in view.tasks and view.status_of(one).state <= TaskState.RUNNING]:
            self._readers.pop(task_id).cancel()

    async def _read(self, task: Task) -> None:
        """Read a task's log to its end.

        The log is read once more after the task has ended, because an earlier read may have been cut short.
        """
        while True:
            view = self._writer.view
            is_last = task.id not in view.tasks or is_down(view, task)
            try:
                await self._copy_log(task, follow=not is_last)
            except StackdError as error:
                if is_last:
                    await self.outputs.put(RunOutput(stream=NOTICE, data=f"output may be missing: {error.message}".encode()))
            if is_last:
                return
            await wait_event(self._is_over, RETRY_SECONDS)

    async def _copy_log(self, task: Task, *, follow: bool) -> None:
        since = Instant(self._seen[task.id] + 1 if task.id in self._seen else 0)
        blocks = self._session_of(task.node_id).logs.read(task.id, follow=follow, tail=-1, since=since)
        async with aclosing(blocks):
            async for block in blocks:
                for stream, group in groupby(block, lambda line: line.stream):
                    lines = list(group)
                    at = self._seen[task.id] = max(self._seen.get(task.id, 0), *(line.at for line in lines))
                    data = b"".join(line.line + b"\n" for line in lines)
                    await self.outputs.put(RunOutput(stream=stream, data=data, task=task.id, at_ns=at))


async def wait_for_entry(writer: Writer, index: int) -> None:
    """Wait for a Raft log entry after `index`, or until it is time to check that this manager is still the leader."""
    try:
        async with asyncio.timeout(RETRY_SECONDS):
            await writer.applied.wait_past(index)
    except TimeoutError:
        return
