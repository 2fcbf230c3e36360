"""The order in which the kernel kills processes when memory runs out: the workload first, and stackd last.

A score adjustment counts in thousandths of the host's memory, and children inherit it. Anyone may raise it, but lowering it
needs CAP_SYS_RESOURCE. So a daemon that cannot move itself back moves its workload forward.
"""

from __future__ import annotations

import logging
from pathlib import Path

log = logging.getLogger(__name__)

PROTECTED = -900
"""Not -1000, which would exempt even a daemon that has itself used up the memory."""

MARGIN = 300
"""The least distance from the daemon to its workload. It outweighs the daemon's size on a host of 512 MiB."""

_HIGHEST = 1000


def protect(pid: int) -> None:
    """Make a process and its later children the last to be killed, if this process is allowed to."""
    _adjust(pid, min(PROTECTED, _own_score()))


def expose(pid: int) -> None:
    """Rank a process and its later children with the workload."""
    _adjust(pid, workload_score())


def sacrifice(pid: int) -> None:
    """Make a process and its later children the first to be killed."""
    _adjust(pid, _HIGHEST)


def workload_score() -> int:
    """Return the score adjustment for a task that sets none."""
    return max(0, min(_own_score() + MARGIN, _HIGHEST))


def _own_score() -> int:
    try:
        return int(Path("/proc/self/oom_score_adj").read_text())
    except FileNotFoundError:  # not Linux
        return 0


def _adjust(pid: int, score: int) -> None:
    try:
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(score))
    except OSError as error:  # not allowed, or the process has exited
        log.debug("cannot adjust an out-of-memory score: pid=%s score=%s reason=%s", pid, score, error.strerror)
