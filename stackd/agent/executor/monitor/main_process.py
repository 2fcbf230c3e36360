"""The main process of a task with namespaces: it builds the root filesystem, waits for the start, and becomes the program.

If the program is to be process 1, this process starts a second PID namespace inside that of the task's init process. The init
process is then invisible to the task, but the kernel still kills the whole task if the init process dies.

`PR_SET_PDEATHSIG` can't replace the nesting, because the kernel clears it when an entrypoint changes its user.
"""

from __future__ import annotations

import marshal
import os
import socket

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.launch import NOT_EXECUTABLE, ExecFailed, Launcher, check_program, raise_reported_failure
from stackd.agent.executor.monitor.rootfs import build, users

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from stackd.agent.executor.monitor.launch import Streams
    from stackd.agent.executor.monitor.plan import MonitorPlan

_MESSAGE_BYTES = 1 << 16
"""Maximum size of the marshalled user record, enough for thousands of groups."""


class MainProcess:
    """A handle with which a task's init process controls the child that will execute the task's program.

    `user` is the task's user, or None if the setup failed.
    """

    def __init__(self, plan: MonitorPlan, cgroups: list[int], report_error: Callable[[Exception], None]) -> None:
        """Fork the main process, and wait until it has built the root filesystem. It passes its errors to `report_error`."""
        if plan.is_process_1:
            kernel.unshare(kernel.CLONE_NEWPID)
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._pid = os.fork()
        if self._pid == 0:
            try:
                self._channel.close()
                _run(plan, cgroups, theirs)
            except (OSError, LookupError, ValueError) as error:
                report_error(error)
            finally:
                os._exit(1)
        theirs.close()
        record = self._channel.recv(_MESSAGE_BYTES)
        self.user = users.TaskUser(*marshal.loads(record)) if record else None

    def start(self, streams: Streams) -> int:
        """Execute the task's program with the given standard streams, and return its PID. Raises ExecFailed."""
        with self._channel:
            try:
                socket.send_fds(self._channel, [b"start"], streams)
            except OSError as error:
                raise ExecFailed("the task's main process was killed before its start", NOT_EXECUTABLE) from error
            raise_reported_failure(self._channel.recv(_MESSAGE_BYTES))  # a successful exec closes the channel
        return self._pid


def _run(plan: MonitorPlan, cgroups: list[int], channel: socket.socket) -> None:
    build.build(plan)
    user = users.resolve(plan.user, plan.rights.groups)
    os.makedirs(os.path.realpath(plan.working_dir), exist_ok=True)
    check_program(plan)
    if plan.read_only:
        build.make_read_only(plan)
    channel.send(marshal.dumps((user.uid, user.gid, user.groups, user.home)))
    _, (stdin, stdout, stderr), _, _ = socket.recv_fds(channel, _MESSAGE_BYTES, 3)
    for descriptor in (stdin, stdout, stderr):
        os.set_inheritable(descriptor, False)
    launcher = Launcher(plan, user, cgroups)
    launcher.become(plan.argv, (stdin, stdout, stderr), channel.fileno(), terminal=plan.terminal, init=plan.init_path)
