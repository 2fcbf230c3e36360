"""Pauses and resumes a task run without Docker, with SIGSTOP and SIGCONT. The task's init process keeps running, to start
health checks and reap children.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from stackd.base.errors import TaskFault

_PROC = Path("/proc")
_STOPPED = "TtZX"
"""State codes in /proc/PID/stat for stopped, traced, zombie and dead processes."""

_FREEZE_TIMEOUT_SECONDS = 5.0
"""Time to wait for all processes to stop. A process in uninterruptible disk I/O stops only when the I/O completes."""


def freeze(pid: int) -> None:
    """Stop all processes of the task that contains `pid`, repeating until none is running, because they may fork meanwhile.

    On timeout, resumes the processes and raises TaskFault.
    """
    deadline = time.monotonic() + _FREEZE_TIMEOUT_SECONDS
    while running := [one for one in _task_pids(pid) if _state(one) not in _STOPPED]:
        if time.monotonic() > deadline:
            thaw(pid)
            raise TaskFault("agent.process.pause", f"cannot pause the task: {len(running)} of its processes did not stop")
        _signal(running, signal.SIGSTOP)
        time.sleep(0.001)


def thaw(pid: int) -> None:
    """Resume all processes of the task that contains `pid`."""
    _signal(_task_pids(pid), signal.SIGCONT)


def _signal(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            pass  # already exited


def _task_pids(pid: int) -> list[int]:
    """Return the processes of the task that contains `pid`: those in its PID namespace except stackd's init process or, if
    it shares the daemon's namespace, `pid` and its descendants.
    """
    own, namespace = _pid_namespace(os.getpid()), _pid_namespace(pid)
    if namespace in ("", own):
        return list(_process_tree(pid)) if namespace else []
    found = (int(entry) for entry in os.listdir(_PROC) if entry.isdigit())
    return [one for one in found if _pid_namespace(one) == namespace and (one == pid or not _is_namespace_init(one))]


def _pid_namespace(pid: int) -> str:
    """Return the PID namespace of a process, or "" if it has exited."""
    try:
        return os.readlink(_PROC / str(pid) / "ns/pid")
    except OSError:
        return ""


def _is_namespace_init(pid: int) -> bool:
    """Return True if the process is PID 1 in its namespace."""
    numbers = next((line.split() for line in _read(pid, "status").splitlines() if line.startswith("NSpid:")), [""])
    return numbers[-1] == "1"


def _process_tree(pid: int) -> Iterator[int]:
    yield pid
    for child in _read(pid, f"task/{pid}/children").split():
        yield from _process_tree(int(child))


def _state(pid: int) -> str:
    """Return the state code from /proc/PID/stat, or "X" if the process is gone. The preceding name may contain spaces and
    parentheses.
    """
    return _read(pid, "stat").rpartition(") ")[2][:1] or "X"


def _read(pid: int, file: str) -> str:
    try:
        return (_PROC / str(pid) / file).read_text(errors="replace")
    except OSError:
        return ""
