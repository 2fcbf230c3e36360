"""A program that runs in a task's world beside the task, for as long as somebody wants it: `stackd exec`.

    python -I -S .../visit.py PID CONTROL [INPUT OUTPUT ERRORS]

PID is a process of the task, whose namespaces are joined; the others are descriptors. Without the last three the program gets a
terminal. What it may do is read from the standard input, as a monitor's plan is. The control socket hears

    running (with our end of the terminal, if there is one) | failed CODE TEXT | exited CODE

and its end means that nobody wants the program any more: then it is ended, unless it is `detached`.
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
from stackd.agent.executor.monitor.rootfs import users

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.launch import Streams
    from stackd.agent.executor.monitor.plan import Plan

_NAMESPACES = (
    ("user", kernel.CLONE_NEWUSER),
    ("uts", kernel.CLONE_NEWUTS),
    ("ipc", kernel.CLONE_NEWIPC),
    ("net", kernel.CLONE_NEWNET),
    ("pid", kernel.CLONE_NEWPID),
    ("mnt", kernel.CLONE_NEWNS),
)
"""In the order in which they are joined: each takes rights that the first one gives, and the last one hides /proc."""

_PATIENCE_MS = 1000
"""How long a program that nobody wants may take to end by itself."""


def main(pid: int, control: socket.socket, streams: Streams | None) -> None:
    """Returns once the program has ended; at once if it is detached, and leaves the rest to a child."""
    if not (words := sys.stdin.buffer.read()):
        return  # whoever wanted something has gone
    told = marshal.loads(words)
    plan: Plan = SimpleNamespace(**{**told, "rights": SimpleNamespace(**told["rights"])})  # type: ignore[assignment]
    if plan.detached and os.fork():
        return
    try:
        launcher = _enter(pid, plan)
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
    with contextlib.suppress(OSError):  # nobody wants it already: `_wait` sees that, too
        socket.send_fds(control, [b"running"], [ours] if ours >= 0 and not plan.detached else [])
    if plan.detached:
        code = _outlive(child, ours)
    else:
        if ours >= 0:
            os.close(ours)
        code = _wait(child, control)
    with contextlib.suppress(OSError):  # nobody wants to know
        control.send(b"exited %d" % code)


def _enter(pid: int, plan: Plan) -> Launcher:
    """Join the task's world; programs that are started from now on are in it."""
    groups = [os.open(path, os.O_WRONLY) for path in plan.limit_groups]
    if not plan.isolated:
        return Launcher(plan, None, groups)
    for name, kind in _NAMESPACES:
        theirs, ours = f"/proc/{pid}/ns/{name}", f"/proc/self/ns/{name}"
        if os.stat(theirs).st_ino != os.stat(ours).st_ino:
            kernel.join(theirs, kind)
    os.chdir("/")
    person = users.resolve(plan.user)
    person.groups = [*person.groups, *map(users.group_id, plan.rights.groups)]
    return Launcher(plan, person, groups)


def _wait(child: int, control: socket.socket) -> int:
    """The program's exit code. It is ended when nobody wants it any more."""
    process = os.pidfd_open(child)
    poll = select.poll()
    poll.register(process, select.POLLIN)
    poll.register(control, select.POLLIN)
    if process not in dict(poll.poll()):
        os.killpg(child, signal.SIGHUP)
        poll.unregister(control)
        if not poll.poll(_PATIENCE_MS):
            os.killpg(child, signal.SIGKILL)
    return _code_of(child)


def _outlive(child: int, terminal: int) -> int:
    """The exit code of a program that nobody listens to. What it writes to its terminal, if it has one, is taken from it."""
    while terminal >= 0:
        try:
            os.read(terminal, 65536)
        except OSError:
            break  # nobody has it open any more
    return _code_of(child)


def _code_of(child: int) -> int:
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    _numbers = [int(word) for word in sys.argv[1:]]
    main(_numbers[0], socket.socket(fileno=_numbers[1]), tuple(_numbers[2:]) or None)  # type: ignore[arg-type]  # three or none
