"""The init process of a task: sets up the container, waits for `start`, runs the task, reaps children and exits with the task.

In a PID namespace it is PID 1, so the kernel kills all other processes when it exits; an image's program has a nested namespace
(see `main_process`). Without a PID namespace it is a child subreaper and kills its descendants itself. It talks to the monitor
over two line-based pipes:

    commands   start | signal N | kill | probe MILLISECONDS
    reports    ready | refused TEXT | no-room TEXT | running | failed CODE TEXT | probed CODE TEXT | exited CODE

EOF on the command pipe means that the monitor has died, in which case the task is killed.
"""

from __future__ import annotations

import os
import select
import signal
import time

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.monitor.launch import ExecFailed, Launcher, check_program
from stackd.agent.executor.monitor.main_process import MainProcess
from stackd.agent.executor.monitor.rootfs.devices import bind_console
from stackd.util.import_guard import forbid_imports
from stackd.util.syscalls import memfd_create

TYPE_CHECKING = False
if TYPE_CHECKING:
    from socket import socket

    from stackd.agent.executor.monitor.launch import Streams
    from stackd.agent.executor.monitor.plan import MonitorPlan

PROBE_TIMED_OUT = -1
"""Exit code reported for a health check that was killed after its timeout."""

_PROBE_TEXT_BYTES = 300
"""Number of bytes reported from the end of a health check's output, where the cause of a failure usually is."""


class TaskInit:
    """State and event loop of a task's init process."""

    def __init__(
        self, plan: MonitorPlan, commands: int, reports: int, output: int, errors: int, console: socket | None = None
    ) -> None:
        self._plan = plan
        self._commands = commands
        self._reports = reports
        self._output = output
        self._errors = errors
        self._console = console
        """The socket over which the file descriptor for the task's stdin is passed on for an attached client (see `client`)."""
        self._main: MainProcess | None = None
        self._task = 0
        self._terminal = -1
        """Master side of the task's pseudoterminal, or -1."""
        self._probe = 0
        self._probe_output = -1
        self._probe_deadline = 0.0
        self._buffer = b""

    def run(self) -> None:
        """Set up the container, then handle the supervising process's commands (start, signal, kill, health check) until the
        task exits. Never returns; exits through `os._exit`.
        """
        try:
            self._launcher = self._prepare()
        except (OSError, LookupError, ValueError) as error:
            self._report(setup_error_report(error))
            os._exit(1)
        waker, wakeup = os.pipe()
        os.set_blocking(waker, False)
        os.set_blocking(wakeup, False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        self._report("ready")
        self._poll = select.poll()
        self._poll.register(self._commands, select.POLLIN)
        self._poll.register(waker, select.POLLIN)
        while True:
            for descriptor, _ in self._poll.poll(self._poll_timeout_ms()):
                if descriptor == waker:
                    os.read(waker, 4096)
                elif descriptor == self._terminal:
                    self._copy_terminal()
                else:
                    self._handle_commands()
            self._reap()
            if self._probe and time.monotonic() >= self._probe_deadline:
                self._end_probe(PROBE_TIMED_OUT)

    def _prepare(self) -> Launcher:
        plan = self._plan
        groups = [os.open(path, os.O_WRONLY) for path in {*plan.limit_groups, *plan.device_groups, *plan.outer_groups}]
        if not plan.isolated:
            check_program(plan)
            kernel.set_child_subreaper()
            return Launcher(plan, None, groups)
        forbid_imports()
        os.umask(0o022)
        kernel.set_parent_death_signal(signal.SIGKILL)
        if plan.network_pid:
            kernel.setns(f"/proc/{plan.network_pid}/ns/net", kernel.CLONE_NEWNET)
        network = 0 if plan.host_network else kernel.CLONE_NEWNET
        kernel.unshare(kernel.CLONE_NEWNS | kernel.CLONE_NEWUTS | kernel.CLONE_NEWIPC | network)
        kernel.set_hostname(plan.hostname)
        self._main = MainProcess(plan, groups, lambda error: self._report(setup_error_report(error)))
        if self._main.user is None:
            os._exit(1)
        os.chdir("/")  # after pivot_root, this is the task's root
        plan.files = plan.etc = ()  # type: ignore[misc]  # drop secrets from memory
        return Launcher(plan, self._main.user, groups)

    def _handle_commands(self) -> None:
        data = os.read(self._commands, 4096)
        if not data:
            self._finish(128 + signal.SIGKILL)
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            keyword, *arguments = line.decode().split(" ")
            if keyword == "start":
                self._start()
            elif keyword == "signal" and self._task:
                _kill(self._task, int(arguments[0]))
            elif keyword == "kill":
                self._kill_all()
            elif keyword == "probe":
                self._start_probe(int(arguments[0]))

    def _start(self) -> None:
        streams, ours = self._streams()
        try:
            if self._main is not None:
                self._task = self._main.start(streams)
            else:
                self._task = self._launcher.start(self._plan.argv, streams, terminal=self._plan.terminal)
        except ExecFailed as failure:
            self._report(f"failed {failure.code} {failure.text}")
            self._finish(failure.code)
        for descriptor in ours:
            os.close(descriptor)
        self._report("running")

    def _streams(self) -> tuple[Streams, tuple[int, ...]]:
        """Return the task's stdin, stdout and stderr, and the descriptors that the init must close after the fork."""
        if self._plan.terminal:
            self._terminal, slave = os.openpty()
            os.set_inheritable(self._terminal, False)
            self._poll.register(self._terminal, select.POLLIN)
            if self._plan.isolated:
                bind_console()
            self._hand_over_input(self._terminal)
            return (slave, slave, slave), (slave, self._errors)
        if self._plan.stdin_open:
            reader, writer = os.pipe()  # without a client, the write end stays open, so stdin never reaches EOF
            if self._hand_over_input(writer):
                os.close(writer)
            return (reader, self._output, self._errors), (reader, self._output, self._errors)
        null = os.open(os.devnull, os.O_RDONLY)
        return (null, self._output, self._errors), (null, self._output, self._errors)

    def _hand_over_input(self, descriptor: int) -> bool:
        """Give an attached client the descriptor for the task's input. Return False if the task has no client."""
        if self._console is None:
            return False
        from stackd.agent.executor.monitor.client import hand_over_input  # the monitor has imported it already

        hand_over_input(self._console, descriptor)
        return True

    def _copy_terminal(self) -> bool:
        """Copy output from the task's pseudoterminal to the pipe that feeds its log. Return False once the pty slave has been
        closed.
        """
        try:
            output = os.read(self._terminal, 65536)
        except BlockingIOError:  # the descriptor is shared with the daemon, which doesn't block on it
            return True
        except OSError:
            output = b""
        if output:
            os.write(self._output, output if self._plan.attached else output.replace(b"\r\n", b"\n"))
            return True
        self._poll.unregister(self._terminal)
        os.close(self._terminal)
        self._terminal = -1
        return False

    def _start_probe(self, timeout_ms: int) -> None:
        """Start a health check. A check that cannot be started is reported as failed."""
        self._probe_output = memfd_create("probe")
        null = os.open(os.devnull, os.O_RDONLY)
        try:
            self._probe = self._launcher.start(self._plan.probe, (null, self._probe_output, self._probe_output))
            self._probe_deadline = time.monotonic() + timeout_ms / 1000
        except ExecFailed as failure:
            os.close(self._probe_output)
            self._report(f"probed {failure.code} {failure.text}")
        finally:
            os.close(null)

    def _end_probe(self, code: int) -> None:
        if code == PROBE_TIMED_OUT:
            _kill(-self._probe, signal.SIGKILL)  # kill the check's whole process group
        self._probe = 0
        end = os.fstat(self._probe_output).st_size
        output = (
            os.pread(self._probe_output, _PROBE_TEXT_BYTES, max(0, end - _PROBE_TEXT_BYTES)).decode(errors="replace").strip()
        )
        os.close(self._probe_output)
        self._report(f"probed {code} {output}")

    def _reap(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            code = os.waitstatus_to_exitcode(status)
            if pid == self._task:
                self._finish(code if code >= 0 else 128 - code)
            elif pid == self._probe:
                self._end_probe(code if code >= 0 else 128 - code)

    def _finish(self, code: int) -> None:
        """Kill the task's remaining processes, report its exit code to the supervising parent process, and end this init
        process.
        """
        self._task = self._probe = 0
        self._kill_descendants()
        while self._terminal >= 0 and self._copy_terminal():
            pass  # drain the terminal; all writers are dead
        self._report(f"exited {code}")
        os._exit(0)

    def _kill_all(self) -> None:
        if self._plan.isolated:
            _kill(-1, signal.SIGKILL)  # all other processes in this PID namespace
        elif self._task:
            _kill(-self._task, signal.SIGKILL)  # its process group; _finish kills any others
            _kill(self._task, signal.SIGKILL)

    def _kill_descendants(self) -> None:
        """Kill and reap children until none remain. Orphans are reparented to the init, so this covers all descendants."""
        while True:
            for target in [-1] if self._plan.isolated else _children():
                _kill(target, signal.SIGKILL)
            try:
                os.waitpid(-1, 0)
            except ChildProcessError:
                return

    def _poll_timeout_ms(self) -> int | None:
        return max(0, int((self._probe_deadline - time.monotonic()) * 1000) + 1) if self._probe else None

    def _report(self, line: str) -> None:
        try:
            os.write(self._reports, line.replace("\n", " ").encode() + b"\n")
        except BrokenPipeError:
            pass  # the monitor died; EOF on the command pipe handles that


def _children() -> list[int]:
    with open(f"/proc/self/task/{os.getpid()}/children") as children:
        return [int(child) for child in children.read().split()]


def _kill(pid: int, number: int) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        pass  # already exited and will be reaped


def setup_error_report(error: Exception) -> str:
    """Format an error from setting up a container as a message for the daemon: `no-room TEXT` for a full disk, which is
    retried, or else `refused TEXT`.
    """
    keyword = "no-room" if is_disk_full(error) else "refused"
    return f"{keyword} {_error_message(error)}"


def _error_message(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}".lower() if error.filename else error.strerror.lower()
    return str(error.args[0]) if error.args else type(error).__name__
