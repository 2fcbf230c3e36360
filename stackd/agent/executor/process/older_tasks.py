"""Protects the node from the running tasks that a release before 1.2 has started, without restarting them."""

from __future__ import annotations

import asyncio
import logging

from msgspec.structs import replace

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.pid_limit import default_process_limit
from stackd.agent.executor.proc_stats import ProcessTable
from stackd.agent.executor.process.cgroups import TaskCgroup
from stackd.agent.executor.process.host import ProcessHost
from stackd.util import oom_score

log = logging.getLogger(__name__)


async def confine_older_task(host: ProcessHost, context: TaskContext, pid: int) -> None:
    """Give the task with the main process `pid` a cgroup, and rank it before its monitor, unless it has both.

    Its init process stays unprotected, because it would pass the protection on to health checks.
    """
    directory, limits = host.directory(context.id), context.spec.limits
    if (record := directory.record()) is None or record.is_confined or not pid:
        return
    oom_score.protect(directory.monitor_pid())
    try:
        usage = await asyncio.to_thread(ProcessTable().usage_of, pid)
        group = host.try_cgroup(context.id, replace(limits, pids=limits.pids or default_process_limit(usage.threads)))
        await asyncio.to_thread(_move, pid, group, has_score=bool(context.spec.container.oom_score_adj))
        directory.write_record(replace(record, is_confined=True))
    except OSError as error:
        log.warning("failed to move a running task into a cgroup: task=%s error=%s", context.assignment.name, error)


def _move(pid: int, group: TaskCgroup, *, has_score: bool) -> None:
    for _ in range(2):  # the second pass finds what was forked during the first
        for process in ProcessTable().processes_of(pid):
            group.add(process)
            if not has_score:
                oom_score.expose(process)
