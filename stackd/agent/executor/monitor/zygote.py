"""The parent of monitors: an interpreter that has everything loaded, and forks one for each task.

A new interpreter for each would take more time than all that it has to prepare, and memory for what is the same in all of them.
Monitors outlive their parent, which goes when the daemon does.

A request is one packet: the task's directory, with the monitor's socket and the file for what it complains of. Before anything
else that socket gets the monitor's process id, with a pidfd.
"""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import socket
import sys

from stackd.agent.executor.monitor.supervisor import main as monitor

_PATH_BYTES = 4096


def main(room: str) -> None:
    """Serve the socket that is descriptor 0 until its other end is closed. `room` is the last word of our command line: each
    monitor writes its directory over it."""
    requests = socket.socket(fileno=0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel forgets them by itself
    title = _last_word(os.fsencode(room))
    import stackd.net.dns.fallback  # noqa: F401 - each monitor of a task with names would load it for itself

    gc.freeze()
    gc.disable()  # a collection would copy the pages that all share
    while True:
        directory, descriptors, _, _ = socket.recv_fds(requests, _PATH_BYTES, 2)
        if not directory:
            os._exit(0)
        child = os.fork()
        if child == 0:
            requests.detach()
            _become_monitor(directory, descriptors, title)
        _introduce(child, descriptors[0])
        for descriptor in descriptors:
            os.close(descriptor)


def _introduce(child: int, descriptor: int) -> None:
    """Say to whoever asked for a monitor which one it is. It has gone already if nobody listens."""
    try:
        process = os.pidfd_open(child)
    except ProcessLookupError:
        return
    answer = socket.socket(fileno=os.dup(descriptor))
    try:
        socket.send_fds(answer, [b"%d\n" % child], [process])
    except OSError:
        pass
    finally:
        answer.close()
        os.close(process)


def _become_monitor(directory: bytes, descriptors: list[int], title: tuple[int, int]) -> None:
    """Runs in the child and never returns."""
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        os.setsid()
        daemon, faults = descriptors
        for target, source in enumerate((daemon, faults, faults)):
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


def _last_word(word: bytes) -> tuple[int, int]:
    """Where the last word of our command line is in memory, and its length (proc(5): `arg_end`)."""
    with open("/proc/self/stat") as file:
        end = int(file.read().rpartition(")")[2].split()[46])
    start = end - len(word) - 1
    return (start, len(word)) if ctypes.string_at(start, len(word)) == word else (start, -1)
