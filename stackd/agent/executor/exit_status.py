"""Exit statuses and stop signals of tasks, interpreted in the same way with and without Docker."""

from __future__ import annotations

import re
import signal

from stackd.agent.executor.base import ExitStatus
from stackd.base.errors import TaskFault
from stackd.base.numbers import whole_number
from stackd.base.time import Instant
from stackd.base.truncation import truncate_middle

KILLED_CODE = 128 + signal.SIGKILL

CHECK_CHARACTERS = 500
"""Maximum length of a health check's output in a task's status."""

_REAL_TIME = re.compile(r"(RTMIN|RTMAX)([+-]\d{1,2})")


def exit_of(code: int, *, at: Instant, oom: bool = False, cause: str = "", is_interrupted: bool = False) -> ExitStatus:
    """Build an ExitStatus with an error message in Swarm's format, such as `task: non-zero exit (1)`.

    `cause` is appended to the message, and makes even exit code 0 a failure. `oom` says that the kernel has killed some process
    of the task for lack of memory, which explains the exit only if the task itself was killed.
    """
    oom = oom and code == KILLED_CODE
    if oom:
        cause = "killed by the kernel: out of memory"
    message = f"task: non-zero exit ({code})" if code else ""
    return ExitStatus(code=code, error=": ".join(filter(None, (message, cause))), oom=oom, at=at, is_interrupted=is_interrupted)


def describe_failed_check(code: int, output: str) -> str:
    """Return a failed health check's output on one line of limited length, or its exit code if it printed nothing."""
    return truncate_middle(" ".join(output.split()), CHECK_CHARACTERS) or f"exit code {code}, no output"


def stop_signal(name: str) -> int:
    """Return the number of a signal given as `SIGUSR1`, `USR1`, `SIGRTMIN+3` or `10`; "" means SIGTERM. Raises TaskFault if it
    is unknown.
    """
    short = name.upper().removeprefix("SIG") or "TERM"
    if real_time := _REAL_TIME.fullmatch(short):
        number = signal.Signals[f"SIG{real_time[1]}"] + int(real_time[2])
    else:
        number = whole_number(short) or int(signal.Signals.__members__.get(f"SIG{short}", 0))
    if not 0 < number <= signal.SIGRTMAX:
        raise TaskFault("agent.process.signal", f"invalid signal: {name}")
    return int(number)
