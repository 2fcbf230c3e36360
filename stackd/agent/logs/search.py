"""Finds the logs of this node's current and removed tasks, and merges the lines that match a request by time."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing

from stackd.agent.logs.archive import ArchivedLog, LogArchive, log_task
from stackd.agent.logs.reader import Scan, in_search_thread, scan
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.log_filter import LineBlocks, LineMatcher, read_matching
from stackd.api.agent.logs import (
    WARNING,
    LogFilter,
    LogLine,
    LogLookup,
    LogRequest,
    LogResults,
    LogSearch,
    LogSelector,
    LogTask,
)
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import Instant
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.util.merge import Blocks, in_batches, merge_by_time

log = logging.getLogger(__name__)

EXECUTOR_SECONDS = 15.0
"""Maximum time that a search waits for the executor, so that a hung Docker Engine doesn't hide all other logs."""

_Found = tuple[LogTask, LogLine]


def describe_failure(error: Exception) -> str:
    """Return the message for a log that couldn't be read."""
    if isinstance(error, StackdError):
        return error.message
    if isinstance(error, OSError):
        return f"cannot read the log: {error.strerror or error}"
    log.error("reading a log failed unexpectedly", exc_info=error)
    return f"internal error: {type(error).__name__}: {error}"


class NodeLogs:
    """All logs on this node. Without an `archive`, the logs of removed tasks aren't available."""

    def __init__(self, tasks: TaskSet, archive: LogArchive | None) -> None:
        self._tasks = tasks
        self._archive = archive

    async def read(self, request: LogRequest) -> LineBlocks:
        """Yield the log lines of one task that match the request. Raises StackdError, for example if the task was never on this
        node.
        """
        matcher = LineMatcher(
            LogFilter(since_ns=request.since_ns, until_ns=request.until_ns, grep=request.grep, only_stderr=request.only_stderr)
        )
        runner = self._tasks.runner(request.task_id)
        if runner is not None and is_terminal(runner.status.state) and (archived := await self._archived_of(runner)):
            blocks = in_search_thread(scan(archived[0].files, matcher, request.tail))  # its container went to free space
        elif runner is not None and not runner.is_removed:
            blocks = read_matching(runner.controller.logs, matcher, follow=request.follow, tail=request.tail)
        elif archived := [one for one in await self._archived(None) if one.task.id == request.task_id]:
            blocks = in_search_thread(scan(archived[0].files, matcher, request.tail))
        elif runner is None:
            raise StackdError("agent.logs.unknown_task", f"task {request.task_id} is not on this node")
        else:
            return
        async with aclosing(blocks):
            async for block in blocks:
                yield block

    async def look_up(self, request: LogLookup) -> AsyncGenerator[LogResults]:
        """Yield the removed tasks that match a name: a stack name, a service name or a prefix of a task ID. Tasks whose removal
        is still under way count as removed.
        """
        name = request.name
        tasks = [log_task(runner.assignment) for runner in self._tasks.runners()]
        tasks += (one.task for one in await self._archived(None))
        named = {(task.stack, task.service): task for task in tasks if name in (task.stack, task.service)}
        by_id = {task.id: task for task in tasks if task.id.startswith(name)}
        yield LogResults(request=request.request, tasks=(*named.values(), *by_id.values()))

    async def search(self, request: LogSearch) -> AsyncGenerator[LogResults]:
        """Yield the matching log lines of all selected tasks in time order. A log that can't be read gives a warning line."""
        matcher, tail, skip = LineMatcher(request.lines), request.lines.tail, set(request.skip)
        present = {log_task(runner.assignment): runner for runner in self._tasks.runners()}
        removed = await self._archived(request.selector) if request.removed else []
        removed = [one for one in removed if one.task.id not in skip and one.first_at <= matcher.until]
        # A task that has restarted without a leader keeps its ID, so the archive has only its earlier runs.
        running = {task.id for task, runner in present.items() if runner.is_started}
        skip.update(one.task.id for one in removed if one.task.id not in running)
        streams = [
            (0, _labelled(task, self._read_present(runner, matcher, tail, request.removed)))
            for task, runner in present.items()
            if request.selector.selects(task) and task.id not in skip
        ]
        for one, own_tail in await _share_tail(removed, matcher, tail):
            streams.append((one.first_at, _labelled(one.task, in_search_thread(scan(one.files, matcher, own_tail)))))
        async with aclosing(merge_by_time(streams)) as merged:
            async for lines in merged:
                for batch in in_batches(lines, lambda timed: len(timed[1][1].line)):
                    yield _results(request.request, batch)

    async def _read_present(self, runner: TaskRunner, matcher: LineMatcher, tail: int, or_archived: bool) -> LineBlocks:
        """Yield the matching log lines of a task that existed when the search began, and may have been removed since."""
        is_empty = True
        async with aclosing(_read_from_executor(runner, matcher, tail)) as blocks:
            async for block in blocks:
                is_empty = is_empty and not block
                yield block
        may_be_archived = or_archived if runner.assignment.desired is TaskState.REMOVE else is_terminal(runner.status.state)
        if is_empty and may_be_archived:
            for one in await self._archived_of(runner):
                async with aclosing(in_search_thread(scan(one.files, matcher, tail))) as blocks:
                    async for block in blocks:
                        yield block

    async def _archived_of(self, runner: TaskRunner) -> list[ArchivedLog]:
        task = runner.assignment
        return await self._archived(LogSelector(stack=task.stack, service=task.service, task=task.id))

    async def _archived(self, selector: LogSelector | None) -> list[ArchivedLog]:
        if self._archive is None:
            return []
        if selector is None:
            return await asyncio.to_thread(list, self._archive.logs(lambda _stack, _service: True))
        logs = self._archive.logs(lambda stack, service: stack == selector.stack and selector.service in ("", service))
        return await asyncio.to_thread(lambda: [one for one in logs if selector.selects(one.task)])


async def _read_from_executor(runner: TaskRunner, matcher: LineMatcher, tail: int) -> LineBlocks:
    """Yield the matching log lines of a task that still exists on this node. Its files are read directly if all lines must be
    scanned, which is several times faster than Docker's API.
    """
    try:
        async with asyncio.timeout(EXECUTOR_SECONDS):
            files = await runner.controller.log_files() if matcher.needs_scan or tail < 0 else None
        if files is None:
            blocks = read_matching(runner.controller.logs, matcher, follow=False, tail=tail)
        else:
            blocks = in_search_thread(scan(files, matcher, tail))
        async with aclosing(blocks):
            while True:
                async with asyncio.timeout(EXECUTOR_SECONDS if files is None else None):
                    block = await anext(blocks, None)
                if block is None:
                    return
                yield block
    except TimeoutError:
        raise Unavailable("manager.logs.unavailable", f"the log was not readable within {EXECUTOR_SECONDS:.0f} s") from None


async def _share_tail(logs: Iterable[ArchivedLog], matcher: LineMatcher, tail: int) -> list[tuple[ArchivedLog, int]]:
    """Return the archived logs to read, each with the number of last lines to take from it. The limit `tail` applies to all
    removed tasks of a replica together, newest first, because there may be thousands of them.
    """
    if tail < 0:
        return [(one, tail) for one in logs]
    shares = []
    left: defaultdict[tuple[str, int], int] = defaultdict(lambda: tail)
    for one in sorted(logs, key=lambda one: -one.first_at):
        if wanted := left[one.task.service, one.task.slot]:
            shares.append((one, wanted))
            async with aclosing(in_search_thread(_unless_unreadable(scan(one.files, matcher)))) as blocks:
                async for block in blocks:
                    if not (wanted := max(0, wanted - len(block))):
                        break
            left[one.task.service, one.task.slot] = wanted
    return shares


def _unless_unreadable(blocks: Scan) -> Scan:
    try:
        yield from blocks
    except OSError:
        return  # the search itself reports it


async def _labelled(task: LogTask, blocks: LineBlocks) -> Blocks[_Found]:
    try:
        async with aclosing(blocks):
            async for block in blocks:
                yield [(line.at, (task, line)) for line in block]
    except Exception as error:
        yield [(0, (task, LogLine(at=Instant(0), stream=WARNING, line=describe_failure(error).encode(errors="replace"))))]


def _results(request: int, found: Sequence[tuple[int, _Found]]) -> LogResults:
    indexes: dict[LogTask, int] = {}
    lines = tuple((at, indexes.setdefault(task, len(indexes)), line.stream, line.line) for at, (task, line) in found)
    return LogResults(request=request, tasks=tuple(indexes), lines=lines)
