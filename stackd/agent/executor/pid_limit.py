"""Divides the host's processes and threads so that stackd keeps room to fork, and detects that none are left.

systemd's default, 15% of `pid_max`, could break large programs.
"""

from __future__ import annotations

import contextlib
import resource
import threading
from pathlib import Path

from stackd.agent.executor.proc_stats import read_kernel_file
from stackd.engine.state.values import NodeCondition

TASK_THREADS_PERCENT = 25
"""The share of `threads-max` for a task that sets no limit: about 2,000 for each GiB of the host. Many more of even the
smallest processes would fill the memory, and the kernel would then kill the larger ones of other tasks.
"""

TASK_PIDS_PERCENT = 70
"""Its share of `pid_max`, which may be as low as 32,768 on a host of any size."""

TASK_MIN = 1024

WORKLOAD_PERCENT = 80
"""The share of all tasks together."""

_PID_MAX, _THREADS_MAX = Path("/proc/sys/kernel/pid_max"), Path("/proc/sys/kernel/threads-max")
_HIGHEST = 1 << 22


def default_process_limit() -> int:
    """Return the limit of a task that sets none."""
    share = min(_lowest(_THREADS_MAX) * TASK_THREADS_PERCENT, _lowest(_PID_MAX) * TASK_PIDS_PERCENT) // 100
    return max(share, TASK_MIN)


def host_process_limit() -> int:
    return _lowest(_PID_MAX, _THREADS_MAX)


def lift_process_limit(cgroup: Path) -> None:
    """Remove the limit of a task's cgroup, unless the task has none or has ended."""
    with contextlib.suppress(OSError):
        (cgroup / "pids.max").write_text(str(host_process_limit()))


def workload_process_limit(cgroup: Path) -> int:
    """Return the limit for all tasks together, if they share `cgroup` with the daemon."""
    return min(host_process_limit(), _lowest(cgroup / "pids.max")) * WORKLOAD_PERCENT // 100


def workload_rlimit() -> tuple[int, int, int]:
    """Return RLIMIT_NPROC with its soft and hard value for tasks that run as the daemon's user, and so share its allowance."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    allowed = min(host_process_limit(), _HIGHEST if soft == resource.RLIM_INFINITY else soft)
    return resource.RLIMIT_NPROC, allowed * WORKLOAD_PERCENT // 100, hard


def _lowest(*files: Path) -> int:
    values = (read_kernel_file(str(file)).strip() for file in files)
    return min((int(value) for value in values if value.isdigit()), default=_HIGHEST)


def check_process_limit() -> NodeCondition | None:
    """Return an error condition if no more processes can be created, else None.

    The probe starts a thread, which counts against the same kernel limits and takes about 50 microseconds.
    """
    thread = threading.Thread(target=_nothing, name="trial", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        if not is_out_of_processes(error):
            raise
        return NodeCondition(reason="no more processes can be created on this node")
    thread.join()
    return None


def is_out_of_processes(error: BaseException) -> bool:
    """Return True if `error` means that a thread could not be started. Python has no specific exception type for this."""
    return isinstance(error, RuntimeError) and "start new thread" in str(error)


def _nothing() -> None:
    pass
