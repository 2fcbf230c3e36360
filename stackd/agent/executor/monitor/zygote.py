"""The zygote: a fork server that preloads the monitor's modules and forks one monitor per task.

Starting a new interpreter for each task would take longer than the task's setup, and would share no memory. The zygote exits
with the daemon; the monitors keep running.

A request is one packet with the path of the task directory and two file descriptors: the monitor's socket and its error log.
The first message on that socket is the monitor's PID, with a pidfd.

The daemon itself can't fork safely, since it has threads and gRPC.
"""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import socket
import sys

from stackd.agent.executor.monitor.supervisor import main as monitor
from stackd.util.syscalls import pidfd_open

_ARG_END_FIELD = 46
_PATH_BYTES = 4096


def main(placeholder: str) -> None:
    """Fork one supervising process for each task that the daemon requests on file descriptor 0, until the daemon closes it.

    `placeholder` is the last command-line argument. Each child overwrites it with its task's directory, which then shows in
    `ps`.
    """
    requests = socket.socket(fileno=0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # let the kernel reap the monitors
    title = _locate_last_argument(os.fsencode(placeholder))
    import stackd.net.dns.fallback  # noqa: F401 - each monitor of a task with names would load it for itself

    gc.freeze()
    gc.disable()  # a collection would copy the shared pages
    while True:
        directory, descriptors, _, _ = socket.recv_fds(requests, _PATH_BYTES, 2)
        if not directory:
            os._exit(0)
        child = os.fork()
        if child == 0:
            requests.detach()
            _become_monitor(directory, descriptors, title)
        _send_pidfd(child, descriptors[0])
        for descriptor in descriptors:
            os.close(descriptor)


def _send_pidfd(child: int, descriptor: int) -> None:
    """Send the PID and pidfd of a task's newly forked supervising process to the daemon. Ignore errors, which mean that the
    daemon is gone.
    """
    try:
        process = pidfd_open(child)
    except ProcessLookupError:
        return
    connection = socket.socket(fileno=os.dup(descriptor))
    try:
        socket.send_fds(connection, [b"%d\n" % child], [process])
    except OSError:
        pass
    finally:
        connection.close()
        os.close(process)


def _become_monitor(directory: bytes, descriptors: list[int], title: tuple[int, int]) -> None:
    """Detach the forked child into its own session, and run it as the supervisor of the task in `directory`. Never returns."""
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.setsid()
        daemon, error_log = descriptors
        for target, source in enumerate((daemon, error_log, error_log)):
            os.dup2(source, target)
        for descriptor in descriptors:
            os.close(descriptor)
        start, size = title
        if len(directory) <= size:
            ctypes.memmove(start, directory.ljust(size, b"\0"), size)
        monitor(os.fsdecode(directory))
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        os._exit(1)


def _locate_last_argument(argument: bytes) -> tuple[int, int]:
    """Return the memory address and length of the last command-line argument (`arg_end` in proc(5))."""
    with open("/proc/self/stat") as file:
        fields = file.read().rpartition(")")[2].split()
    if len(fields) <= _ARG_END_FIELD:  # as under QEMU's user mode; the monitors then keep the placeholder
        return 0, -1
    start = int(fields[_ARG_END_FIELD]) - len(argument) - 1
    return (start, len(argument)) if ctypes.string_at(start, len(argument)) == argument else (start, -1)
