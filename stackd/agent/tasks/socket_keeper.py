"""The helper process that keeps the tasks' Docker API socket open while the daemon is down.

Usage: `python -I -S socket_keeper.py SOCKET_PATH SOCKET_FD`. Stdin is the listening control socket. A daemon that connects to
it receives the API socket's descriptor, and stays connected for as long as it runs. The keeper exits when no daemon is
connected and no process has the socket mounted. It may outlive an upgrade, so this protocol must not change.
"""

import contextlib
import os
import re
import select
import signal
import socket
import sys

CHECK_SECONDS = 2.0
"""Interval at which the helper process checks, while the daemon is down, whether a task still has the socket mounted."""

_FIRST_DAEMON_SECONDS = 10.0


def keep(control: socket.socket, path: str, descriptor: int) -> None:
    """Hand the socket at `path` to each daemon that connects to `control`, until nothing needs the socket."""
    identity = os.stat(path)
    seconds = _FIRST_DAEMON_SECONDS
    while True:
        if select.select([control], [], [], seconds)[0]:
            with contextlib.suppress(OSError), control.accept()[0] as daemon:
                socket.send_fds(daemon, [b"\n"], [descriptor])
                daemon.recv(1)  # returns when the daemon exits
        if not is_mounted(path, identity):
            return
        seconds = CHECK_SECONDS


def is_mounted(path: str, identity: os.stat_result) -> bool:
    """Return True if any process has a bind mount of the file that was at `path` when it had this `identity`."""
    name = os.fsencode(os.path.basename(path))
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/mountinfo", "rb") as mounts:  # the process may have exited
            for _, _, _, source, target, *_ in (line.split() for line in mounts if name in line):
                place = re.sub(rb"\\([0-7]{3})", lambda found: bytes([int(found[1], 8)]), target)
                if source.endswith(name) and os.path.samestat(os.stat(f"/proc/{pid}/root".encode() + place), identity):
                    return True
    return False


if __name__ == "__main__":
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    keep(socket.socket(fileno=0), sys.argv[1], int(sys.argv[2]))
