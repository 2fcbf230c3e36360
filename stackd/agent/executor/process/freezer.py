"""Pausing a process task: all that runs in it stops until it is let go. Only the first process of its world, which is ours,
goes on: it starts health checks and reaps."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from stackd.base.errors import TaskFault

_PROC = Path("/proc")
_STOPPED = "TtZX"
"""The kernel's letters for processes that do nothing, or are over."""

_PATIENCE_SECONDS = 5.0
"""A process that waits for its disk stops when that has answered."""


def freeze(pid: int) -> None:
    """Return once no process in the world of `pid` runs. Whoever isn't stopped yet may start others meanwhile, so it is looked
    again until all are. Raises TaskFault, and lets go of them."""
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while running := [one for one in _company(pid) if _state(one) not in _STOPPED]:
        if time.monotonic() > deadline:
            thaw(pid)
            raise TaskFault("agent.process.pause", f"{len(running)} processes of the task don't stop")
        _signal(running, signal.SIGSTOP)
        time.sleep(0.001)


def thaw(pid: int) -> None:
    """Let them go on."""
    _signal(_company(pid), signal.SIGCONT)


def _signal(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            pass  # ended meanwhile


def _company(pid: int) -> list[int]:
    """The processes that share a process namespace with `pid`, without its first; `pid` and its descendants if that is ours."""
    own, world = _world(os.getpid()), _world(pid)
    if world in ("", own):
        return list(_family(pid)) if world else []
    found = (int(entry) for entry in os.listdir(_PROC) if entry.isdigit())
    return [one for one in found if _world(one) == world and not _is_first(one)]


def _world(pid: int) -> str:
    """The process namespace of a process; "" if it has ended."""
    try:
        return os.readlink(_PROC / str(pid) / "ns/pid")
    except OSError:
        return ""


def _is_first(pid: int) -> bool:
    """Whether it is number 1 in its namespace."""
    numbers = next((line.split() for line in _read(pid, "status").splitlines() if line.startswith("NSpid:")), [""])
    return numbers[-1] == "1"


def _family(pid: int) -> Iterator[int]:
    yield pid
    for child in _read(pid, f"task/{pid}/children").split():
        yield from _family(int(child))


def _state(pid: int) -> str:
    """Its state as the kernel's letter; X if it is gone. The name before it may have blanks and brackets."""
    return _read(pid, "stat").rpartition(") ")[2][:1] or "X"


def _read(pid: int, file: str) -> str:
    try:
        return (_PROC / str(pid) / file).read_text(errors="replace")
    except OSError:
        return ""
