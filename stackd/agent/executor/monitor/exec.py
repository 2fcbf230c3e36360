"""Helper program for `stackd exec`, which runs a command in the namespaces of a task.

    python -I -S .../exec.py PID CONTROL [STDIN STDOUT STDERR]

PID is a process of the task; the other arguments are file descriptors. Without the last three, the command gets a
pseudoterminal. The marshalled plan, with the command and its privileges, is read from stdin. These messages are sent on the
control socket:

    running (with the pty master, if any) | failed CODE TEXT | exited CODE

When the daemon closes the control socket, the command is terminated unless it is `detached`.
"""

from __future__ import annotations

import contextlib
import marshal
import os
import select
import signal
import socket
import sys
from types import SimpleNamespace

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/agent/executor/")[0])

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.launch import ExecFailed, Launcher
from stackd.agent.executor.monitor.previous_release import with_new_fields
from stackd.agent.executor.monitor.rootfs import users
from stackd.util.import_guard import forbid_imports
from stackd.util.syscalls import pidfd_open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.launch import Streams
    from stackd.agent.executor.monitor.plan import MonitorPlan

_NAMESPACES = (
    ("user", kernel.CLONE_NEWUSER),
    ("uts", kernel.CLONE_NEWUTS),
    ("ipc", kernel.CLONE_NEWIPC),
    ("net", kernel.CLONE_NEWNET),
    ("pid", kernel.CLONE_NEWPID),
    ("mnt", kernel.CLONE_NEWNS),
)
"""Namespaces in setns(2) order. The user namespace grants the capabilities for the rest; the mount namespace hides /proc."""

_KILL_DELAY_MS = 1000
"""Time between SIGHUP and SIGKILL for a command whose client has disconnected."""


def main(pid: int, control: socket.socket, streams: Streams | None) -> None:
    """Run the command and wait for it to exit. For a detached command, fork and return at once."""
    if not (encoded := sys.stdin.buffer.read()):
        return  # the daemon disconnected before sending a plan
    fields = with_new_fields(marshal.loads(encoded))
    plan: MonitorPlan = SimpleNamespace(**{**fields, "rights": SimpleNamespace(**fields["rights"])})  # type: ignore[assignment]
    if plan.detached and os.fork():
        return
    try:
        launcher = _enter_namespaces(pid, plan)
        ours, theirs = os.openpty() if streams is None else (-1, -1)
        child = launcher.start(plan.argv, streams or (theirs, theirs, theirs), terminal=streams is None)
    except ExecFailed as failure:
        control.send(f"failed {failure.code} {failure.text}".encode())
        return
    except (OSError, LookupError) as error:
        control.send(f"failed 126 {error}".encode())
        return
    for descriptor in streams or (theirs,):
        os.close(descriptor)
    with contextlib.suppress(OSError):  # the daemon disconnected, which `_wait` also detects
        socket.send_fds(control, [b"running"], [ours] if ours >= 0 and not plan.detached else [])
    if plan.detached:
        code = _wait_detached(child, ours)
    else:
        if ours >= 0:
            os.close(ours)
        code = _wait(child, control)
    with contextlib.suppress(OSError):  # the daemon disconnected
        control.send(b"exited %d" % code)


def _enter_namespaces(pid: int, plan: MonitorPlan) -> Launcher:
    """Enter the namespaces of the task process `pid`, and return an object that starts commands there with the user and cgroups
    in `plan`.
    """
    groups = [os.open(path, os.O_WRONLY) for path in (*plan.limit_groups, *plan.outer_groups)]
    if not plan.isolated:
        return Launcher(plan, None, groups)
    forbid_imports()
    for name, kind in _NAMESPACES:
        theirs, ours = f"/proc/{pid}/ns/{name}", f"/proc/self/ns/{name}"
        if os.stat(theirs).st_ino != os.stat(ours).st_ino:
            kernel.setns(theirs, kind)
    os.chdir("/")
    return Launcher(plan, users.resolve(plan.user, plan.rights.groups), groups)


def _wait(child: int, control: socket.socket) -> int:
    """Wait for the exec'd command and return its exit code. Terminate it if the daemon closes the control socket first."""
    process = pidfd_open(child)
    poll = select.poll()
    poll.register(process, select.POLLIN)
    poll.register(control, select.POLLIN)
    if process not in dict(poll.poll()):
        os.killpg(child, signal.SIGHUP)
        poll.unregister(control)
        if not poll.poll(_KILL_DELAY_MS):
            os.killpg(child, signal.SIGKILL)
    return _wait_exit_code(child)


def _wait_detached(child: int, terminal: int) -> int:
    """Wait for a detached command and return its exit code, discarding its terminal output."""
    while terminal >= 0:
        try:
            os.read(terminal, 65536)
        except OSError:
            break  # the last user of the pty slave closed it
    return _wait_exit_code(child)


def _wait_exit_code(child: int) -> int:
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    _numbers = [int(word) for word in sys.argv[1:]]
    main(_numbers[0], socket.socket(fileno=_numbers[1]), tuple(_numbers[2:]) or None)  # type: ignore[arg-type]  # 3 or 0 fds
