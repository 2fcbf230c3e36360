"""Fork and exec of a task's programs: sets the user and privileges, and reports exec failures as readable messages."""

from __future__ import annotations

import errno
import os
import signal

from stackd.agent.executor.monitor import kernel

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


class Launcher:
    """Starts the task's main process and its health checks inside the task's namespaces."""

    def __init__(self, plan: MonitorPlan, user: TaskUser | None, groups: list[int]) -> None:
        """Store the settings with which a task's programs are started. If `user` is None, programs keep the current user.
        `groups` are open `cgroup.procs` files of the cgroups to join.
        """
        self._plan = plan
        self._user = user
        self._cgroup_fds = groups
        self._env = dict(item.split("=", 1) for item in plan.env if "=" in item)
        if user is not None:
            self._env.setdefault("HOME", user.home)

    def start(self, argv: tuple[str, ...], streams: Streams, *, terminal: bool = False) -> int:
        """Start `argv` and return its PID after a successful exec. Raises ExecFailed otherwise.

        If `terminal` is true, `streams` refer to a pty, which becomes the controlling terminal.
        """
        reader, writer = os.pipe()
        child = os.fork()
        if child == 0:
            self._run_child(argv, streams, terminal, writer)
        os.close(writer)
        with open(reader, "rb") as pipe:
            failure_report = pipe.read()  # empty if a successful exec closed the pipe
        if not failure_report:
            return child
        os.waitpid(child, 0)
        code, _, text = failure_report.decode(errors="replace").partition(" ")
        raise ExecFailed(text, int(code))

    def _run_child(self, argv: tuple[str, ...], streams: Streams, terminal: bool, writer: int) -> None:
        """Set up the forked child and exec `argv`, writing any error to `writer`. Never returns."""
        try:
            self._set_up_child(streams, terminal)
            self._execute(argv)
        except ExecFailed as failure:
            os.write(writer, f"{failure.code} {failure.text}".encode())
        except OSError as error:
            text = f"{error.filename or 'start'}: {error.strerror}".lower() if error.strerror else str(error)
            os.write(writer, f"{NOT_EXECUTABLE} {text}".encode())
        finally:
            os._exit(NOT_FOUND)

    def _set_up_child(self, streams: Streams, terminal: bool) -> None:
        """Set a forked child's cgroups, streams, limits, seccomp filter and user before exec. The order matters: each step
        needs privileges that later steps drop.
        """
        for descriptor in self._cgroup_fds:
            os.write(descriptor, b"0")
        if self._cgroup_fds:
            _unshare_cgroup_namespace()
        os.setsid()
        for target, source in enumerate(streams):
            os.dup2(source, target)
        if terminal:
            kernel.set_controlling_terminal(0)
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, 32, 33}:
            signal.signal(number, signal.SIG_DFL)
        os.umask(0o022)
        rights = self._plan.rights
        for limit, soft, hard in rights.limits:
            kernel.set_rlimit(limit, soft, hard)
        if rights.oom_score_adj:
            with open("/proc/self/oom_score_adj", "w") as score:
                score.write(str(rights.oom_score_adj))
        if rights.seccomp:
            kernel.install_seccomp_filter(rights.seccomp)
        if self._user is not None:
            self._switch_user(self._user, rights.capabilities)
        if rights.no_new_privileges:
            kernel.no_new_privileges()
        try:
            os.chdir(self._plan.working_dir)
        except OSError as error:
            where = self._plan.working_dir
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
        if found is None:
            raise ExecFailed(f'exec: "{program}": executable file not found in $PATH', NOT_FOUND)
        code = NOT_FOUND if found.errno == errno.ENOENT else NOT_EXECUTABLE
        raise ExecFailed(f'exec: "{program}": {_error_message(found)}', code)


def _unshare_cgroup_namespace() -> None:
    """Enter a new cgroup namespace. Do nothing on kernels before Linux 4.6, where the task sees the host's cgroup paths."""
    try:
        kernel.unshare(kernel.CLONE_NEWCGROUP)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise


def _error_message(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
