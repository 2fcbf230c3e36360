"""Fork and exec of a task's programs: sets the user and privileges, and reports exec failures as readable messages."""

from __future__ import annotations

import errno
import os
import signal
import stat

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.files import write
from stackd.agent.executor.monitor.program_check import find_program_problem, local_mode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import MonitorPlan
    from stackd.agent.executor.monitor.rootfs.users import TaskUser

    Streams = tuple[int, int, int]
    """File descriptors for stdin, stdout and stderr."""

NOT_FOUND = 127
NOT_EXECUTABLE = 126
"""Exit codes of a program that could not be started, as shells and Docker use them."""


class ExecFailed(Exception):
    """A program could not be started. Holds the error message and the corresponding exit code."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.text = text
        self.code = code


def raise_reported_failure(report: bytes) -> None:
    """Raise ExecFailed if a process has written a failure report instead of executing its program."""
    if report:
        code, _, text = report.decode(errors="replace").partition(" ")
        raise ExecFailed(text, int(code))


def check_program(plan: MonitorPlan) -> None:
    """Raise LookupError if the plan asks for the check, and its program can't be executed in this process's file system."""
    if not plan.checks_program:
        return
    program = plan.argv[0]
    search_path = dict(item.split("=", 1) for item in plan.env if "=" in item).get("PATH", "")
    mounts = [mount.target for mount in plan.mounts]
    if problem := find_program_problem(program, search_path, plan.working_dir, mounts, local_mode):
        raise LookupError(f'exec: "{_shown_name(plan, program)}": {problem}')


def _shown_name(plan: MonitorPlan, program: str) -> str:
    return "(an encrypted variable)" if program in plan.secret_programs else program


class Launcher:
    """Starts the task's main process and its health checks inside the task's namespaces."""

    def __init__(self, plan: MonitorPlan, user: TaskUser | None, groups: list[int]) -> None:
        """Store the settings with which a task's programs are started. If `user` is None, programs keep the current user.
        `groups` are open `cgroup.procs` files of the cgroups to join.
        """
        self._plan = plan
        self._user = user
        self._cgroup_fds = groups
        self._is_in_working_directory = False
        self._env = dict(item.split("=", 1) for item in plan.env if "=" in item)
        if user is not None and not self._env.get("HOME"):
            self._env["HOME"] = user.home

    def start(self, argv: tuple[str, ...], streams: Streams, *, terminal: bool = False) -> int:
        """Start `argv` and return its PID after a successful exec. Raises ExecFailed otherwise.

        If `terminal` is true, `streams` refer to a pty, which becomes the controlling terminal.
        """
        reader, writer = os.pipe()
        with open(reader, "rb") as pipe:
            try:
                child = os.fork()
                if child == 0:
                    self.become(argv, streams, writer, terminal=terminal)
            except OSError as error:  # for example, process 1 of the task has just exited
                raise ExecFailed(f"fork: {_error_message(error)}", NOT_EXECUTABLE) from error
            finally:
                os.close(writer)
            report = pipe.read()  # empty if a successful exec closed the pipe
        if report:
            os.waitpid(child, 0)
        raise_reported_failure(report)
        return child

    def become(self, argv: tuple[str, ...], streams: Streams, errors: int, *, terminal: bool, init: str = "") -> None:
        """Set up this process and exec `argv`, writing any failure to the descriptor `errors`. Never returns.

        With `init`, this process executes the init program at that path, and a child executes `argv`.
        """
        try:
            self._set_up_process(streams, terminal)
            if init:
                self._fork_under_init(init, argv, terminal)
            self._execute(argv)
        except ExecFailed as failure:
            os.write(errors, f"{failure.code} {failure.text}".encode())
        except OSError as error:
            text = f"{error.filename or 'start'}: {error.strerror}".lower() if error.strerror else str(error)
            os.write(errors, f"{NOT_EXECUTABLE} {text}".encode())
        finally:
            os._exit(NOT_FOUND)

    def _fork_under_init(self, init: str, argv: tuple[str, ...], terminal: bool) -> None:
        """Execute the init program, and return in a child once that has happened."""
        reader, writer = os.pipe()
        signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
        if os.fork():
            os.execve(init, (init, "--", *argv), self._env)
        os.close(writer)
        os.read(reader, 1)
        os.setpgid(0, 0)
        if terminal:
            os.tcsetpgrp(0, os.getpid())
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    def _set_up_process(self, streams: Streams, terminal: bool) -> None:
        """Set this process's cgroups, streams, limits, confinement and user before exec. The order matters: each step needs
        privileges that later steps drop.
        """
        for descriptor in self._cgroup_fds:
            os.write(descriptor, b"0")
        if self._plan.limit_groups or self._plan.device_groups:
            _unshare_cgroup_namespace()
        os.setsid()
        self._set_streams(streams, terminal)
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, 32, 33}:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        rights = self._plan.rights
        os.umask(rights.umask)
        for limit, soft, hard in rights.limits:
            kernel.set_rlimit(limit, soft, hard)
        write("/proc/self/oom_score_adj", b"%d" % rights.oom_score_adj)  # even 0: the monitor's protection must end here
        if rights.apparmor:
            _request_apparmor_profile(rights.apparmor)
        if rights.seccomp:
            kernel.install_seccomp_filter(rights.seccomp)
        self._enter_working_directory(may_retry=True)  # as with runc, either root or the user must have access
        if self._user is not None:
            kernel.set_not_dumpable()  # until exec, the task must not reach this process's descriptors through /proc
            self._switch_user(self._user, rights.capabilities)
        if rights.no_new_privileges:
            kernel.no_new_privileges()
        if not self._is_in_working_directory:
            self._enter_working_directory(may_retry=False)

    def _set_streams(self, streams: Streams, terminal: bool) -> None:
        """Install the standard streams, and give them to the task's user so that it can reopen them as /dev/stdout."""
        for target, source in enumerate(streams):
            os.dup2(source, target)
            if self._user is not None and self._user.uid and (terminal or stat.S_ISFIFO(os.fstat(source).st_mode)):
                os.fchown(source, self._user.uid, -1)
        if terminal:
            kernel.set_controlling_terminal(0)

    def _enter_working_directory(self, *, may_retry: bool) -> None:
        where = self._plan.working_dir
        try:
            os.chdir(os.path.realpath(where))  # a link through /proc/self/fd must not lead out of the task's root
            self._is_in_working_directory = True
        except OSError as error:
            if not may_retry:
                raise ExecFailed(f'chdir to working directory "{where}": {_error_message(error)}', NOT_EXECUTABLE) from error

    def _switch_user(self, user: TaskUser, capabilities: int) -> None:
        kernel.limit_bounding_set(capabilities)
        if not self._plan.rootless:
            os.setgroups(user.groups)
        os.setresgid(user.gid, user.gid, user.gid)
        os.setresuid(user.uid, user.uid, user.uid)
        kernel.set_capabilities(capabilities if user.uid == 0 else 0)

    def _execute(self, argv: tuple[str, ...]) -> None:
        """Execute `argv` like execvpe(3), using the task's PATH and working directory."""
        program = argv[0]
        found: OSError | None = None
        if "/" in program:
            candidates = [program]
        else:
            candidates = [os.path.join(directory, program) for directory in self._env.get("PATH", "").split(":") if directory]
        for path in candidates:
            try:
                os.execve(path, argv, self._env)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENOTDIR) or "/" in program:
                    found = error
        program = _shown_name(self._plan, program)
        if found is None:
            raise ExecFailed(f'exec: "{program}": executable file not found in $PATH', NOT_FOUND)
        code = NOT_FOUND if found.errno == errno.ENOENT else NOT_EXECUTABLE
        raise ExecFailed(f'exec: "{program}": {_error_message(found)}', code)


def _request_apparmor_profile(name: str) -> None:
    """Make the next exec switch to an AppArmor profile. Raises ExecFailed, so that a task never runs unconfined by accident."""
    directory = "/proc/self/attr/apparmor" if os.path.isdir("/proc/self/attr/apparmor") else "/proc/self/attr"
    try:
        write(f"{directory}/exec", f"exec {name}".encode())
    except OSError as error:
        raise ExecFailed(f"cannot apply the AppArmor profile {name}: {_error_message(error)}", NOT_EXECUTABLE) from error


def _unshare_cgroup_namespace() -> None:
    """Enter a new cgroup namespace. Do nothing on kernels before Linux 4.6, where the task sees the host's cgroup paths."""
    try:
        kernel.unshare(kernel.CLONE_NEWCGROUP)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise


def _error_message(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
