"""The monitor process: supervises a task's init from the host's namespaces, serves the daemon, and writes the log and exit
record.

The daemon gets all task state from the monitor's control socket or from these files in the task directory:

    monitor   `PID STARTTIME BOOT_ID` of the monitor; written before anything is created that needs cleanup
    started   created when the task is started
    exit      exit status; written atomically
    log*      output

Each connection carries one request line and one response line. The requests are `status`, `reserve`, `start`, `stop SIGNAL
SECONDS`, `kill`, `probe MILLISECONDS`, and those in dns_sockets.py and client.py. On SIGTERM (host shutdown), the monitor stops
its task with the plan's stop signal and grace period, and records that as a failure.
"""

from __future__ import annotations

import gc
import marshal
import os
import select
import signal
import socket
import time
from functools import partial
from types import SimpleNamespace

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.dns_sockets import DnsSocketHolder, receive_with_sockets
from stackd.agent.executor.monitor.files import oom_kills, read, write
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.monitor.init import TaskInit, setup_error_report
from stackd.agent.executor.monitor.log_file import LogFile, NullLog
from stackd.agent.executor.monitor.pacing import OutputPacer
from stackd.agent.executor.monitor.ports import PortReservations
from stackd.agent.executor.monitor.previous_release import with_new_fields
from stackd.util.syscalls import pidfd_open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from stackd.agent.executor.monitor.client import AttachedClient
    from stackd.agent.executor.monitor.plan import MonitorPlan

_READ_BYTES = 65536
_REQUEST_BYTES = 1024
_RECORD_BYTES = 4096
_KILL_TIMEOUT_SECONDS = 10.0
"""Time that a task's init process has to carry out a `kill` command before it is killed itself."""


def main(directory: str) -> None:
    """Receive a task's runtime configuration from the daemon, and supervise the task until it exits. Never returns."""
    os.umask(0o077)
    os.chdir(directory)
    daemon = socket.socket(fileno=0)
    plan = receive_plan(daemon)
    if plan is not None:
        supervisor = TaskSupervisor(plan, daemon)
        try:
            write("monitor.new", process_identity(os.getpid()).encode())
            os.replace("monitor.new", "monitor")
            supervisor.begin()
        except OSError as error:  # the init exits together with this process
            _respond(daemon, setup_error_report(error))
            os._exit(1)
        supervisor.serve()
    os._exit(0)  # skip interpreter shutdown, because the daemon is waiting for this exit


def receive_plan(daemon: socket.socket) -> MonitorPlan | None:
    """Read the task's runtime configuration from the daemon. Return None if the connection closes before it is complete."""
    start = b""
    while b"\n" not in start:
        if not (data := daemon.recv(_READ_BYTES)):
            return None
        start += data
    size, _, body = start.partition(b"\n")
    pieces, left = [body], int(size) - len(body)
    while left:
        if not (data := daemon.recv(min(left, _READ_BYTES))):
            return None
        pieces.append(data)
        left -= len(data)
    fields = with_new_fields(marshal.loads(b"".join(pieces)))
    plan: MonitorPlan = _with_attributes(fields)  # type: ignore[assignment]  # has Plan's fields
    return plan


def _with_attributes(value: object) -> object:
    """Convert nested dicts to objects with attributes. Importing the real dataclasses would cost every task too much memory."""
    if isinstance(value, dict):
        return SimpleNamespace(**{key: _with_attributes(item) for key, item in value.items()})
    return tuple(map(_with_attributes, value)) if isinstance(value, tuple) else value


class TaskSupervisor:
    """State and event loop of the per-task process that, like a containerd shim, runs a task, writes its log and records its
    exit.
    """

    def __init__(self, plan: MonitorPlan, daemon: socket.socket) -> None:
        self._plan = plan
        self._daemon = daemon
        self._handlers: dict[int, Callable[[], None]] = {}
        self._poll = select.poll()
        self._start_waiters: list[socket.socket] = []
        self._probe_waiters: list[socket.socket] = []
        self._ports = PortReservations(plan.ports)
        self._dns_sockets = DnsSocketHolder(self._watch, self._unwatch)
        self._reports = b""
        self._state = "preparing"
        self._task_pid = 0
        self._code: int | None = None
        self._error = ""
        self._deadline: float | None = None
        self._pacer = OutputPacer(plan.cpus)
        self._paused_until: float | None = None
        self._killed = False
        self._is_terminated = False
        self._client: AttachedClient | None = None
        if plan.attached:
            from stackd.agent.executor.monitor import client  # other tasks don't pay for its imports

            self._client = client.AttachedClient()

    def begin(self) -> None:
        """Fork the task's init process, and preallocate the state files that must be writable later even if the disk is full.
        Raises OSError.
        """
        for number in (signal.SIGHUP, signal.SIGINT):
            signal.signal(number, signal.SIG_IGN)
        self._outputs = self._fork_init()
        self._plan.files = self._plan.etc = ()  # type: ignore[misc]  # the init has its own copy of the secrets
        self._log = LogFile(self._plan.log_bytes, self._plan.log_files) if self._plan.log_files else NullLog()
        write("exit.new", b" " * _RECORD_BYTES)  # reserve disk space for the exit record
        write("started.new", b"")
        self._listen()
        self._watch_termination()
        if self._plan.network_pid:
            self._watch_network_owner(pidfd_open(self._plan.network_pid))
        self._watch_outputs()

    def _watch_outputs(self) -> None:
        """Read the task's output, unless it has to wait for its share of CPU time or for a slow client."""
        if self._paused_until is not None or self._slow_client() is not None:
            return
        for descriptor, stream in zip(self._outputs, "oe", strict=True):
            self._watch(descriptor, partial(self._copy, descriptor, stream))

    def _unwatch_outputs(self) -> None:
        for descriptor in self._outputs:
            self._unwatch(descriptor)

    def serve(self) -> None:
        """Handle events until the task's init process exits, then write its exit status to disk."""
        while self._init_pid:
            for descriptor, _ in self._poll.poll(self._poll_timeout_ms()):
                if descriptor in self._handlers:
                    self._handlers[descriptor]()
            self._dns_sockets.on_timer()
            if self._paused_until is not None and time.monotonic() >= self._paused_until:
                self._paused_until = None
                self._watch_outputs()
            if self._deadline is not None and time.monotonic() >= self._deadline:
                self._kill()
        for descriptor, stream in zip(self._outputs, "oe", strict=True):
            self._drain(descriptor, stream)
        self._log.close()
        self._record_exit()
        if self._client is not None:
            self._client.finish()

    def _fork_init(self) -> tuple[int, int]:
        """Fork the task's init process and return the read ends of the task's stdout and stderr pipes."""
        commands, self._commands = os.pipe()
        self._reports_end, reports = os.pipe()
        output_end, output = os.pipe()
        errors_end, errors = os.pipe()
        gc.freeze()
        gc.disable()  # no reference cycles arise here, and a collection would copy pages shared with the init
        needs_root = self._plan.isolated and not self._plan.rootless
        if needs_root:
            kernel.unshare(kernel.CLONE_NEWPID)
        elif self._plan.isolated:
            from stackd.images.userns import enter

            enter(kernel.CLONE_NEWPID)
        self._init_pid = os.fork()
        if self._init_pid == 0:
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            for descriptor in (self._commands, self._reports_end, output_end, errors_end):
                os.close(descriptor)
            if self._client is not None:
                self._client.close_in_init()
            console = self._client.init_console if self._client is not None else None
            TaskInit(self._plan, commands, reports, output, errors, console).run()
        if self._client is not None:
            self._client.init_console.close()
        if needs_root:
            kernel.setns("/proc/self/ns/pid", kernel.CLONE_NEWPID)  # otherwise the kernel refuses to create threads
        for descriptor in (commands, reports, output, errors):
            os.close(descriptor)
        self._watch(self._reports_end, self._read_init_reports)
        return output_end, errors_end

    def _listen(self) -> None:
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind("control")
        self._listener.listen(16)
        self._watch(self._listener.fileno(), self._accept)

    def _watch_termination(self) -> None:
        waker, wakeup = os.pipe()
        os.set_blocking(wakeup, False)
        signal.set_wakeup_fd(wakeup)

        def remember(number: int, frame: object) -> None:
            self._is_terminated = True  # the task may get the same signal, and exit before the event loop runs

        signal.signal(signal.SIGTERM, remember)

        def terminated() -> None:
            if os.read(waker, 64):
                self._stop(self._plan.stop_signal, self._plan.stop_grace_seconds)

        self._watch(waker, terminated)

    def _watch_network_owner(self, descriptor: int) -> None:
        """Kill the task when the task whose network namespace it shares exits.

        If that was a VPN client, traffic would otherwise bypass the tunnel.
        """

        def ended() -> None:
            self._unwatch(descriptor)
            if self._init_pid:
                self._error = self._error or "killed because the task that owns the shared network namespace has ended"
                self._kill()

        self._watch(descriptor, ended)

    def _watch(self, descriptor: int, handler: Callable[[], None], events: int = select.POLLIN) -> None:
        self._handlers[descriptor] = handler
        self._poll.register(descriptor, events)

    def _unwatch(self, descriptor: int) -> None:
        if self._handlers.pop(descriptor, None):
            self._poll.unregister(descriptor)

    # Requests from the daemon

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        client.setblocking(False)
        self._watch(client.fileno(), partial(self._serve, client))

    def _serve(self, client: socket.socket) -> None:
        """Handle one request from the daemon, such as starting, stopping or health-checking the task. The responses to `start`
        and `probe` are sent later, when the task's init process reports the result.
        """
        self._unwatch(client.fileno())
        try:
            request, sockets = receive_with_sockets(client, _REQUEST_BYTES)
            keyword, *arguments = request.decode().split()
        except (OSError, ValueError):
            client.close()
            return
        if keyword == "start" and self._state == "ready":
            self._start_waiters.append(client)
            self._start_task()
        elif keyword == "start" and self._state == "starting":
            self._start_waiters.append(client)
        elif keyword == "probe" and self._state == "running":
            self._probe_waiters.append(client)
            if len(self._probe_waiters) == 1:
                self._send_to_init(f"probe {arguments[0]}")
        elif keyword == "reserve":
            _respond(client, self._ports.reserve())
        elif keyword == "stop":
            self._stop(int(arguments[0]), float(arguments[1]))
            _respond(client, "ok")
        elif keyword == "kill":
            self._kill()
            _respond(client, "ok")
        elif keyword == "attach" and self._client is not None:
            self._client.accept(client)
        elif keyword == "lend":
            self._dns_sockets.lend(client, sockets, arguments)
        elif keyword == "borrow":
            self._dns_sockets.borrow(client)
        else:
            _respond(client, self._status())

    def _status(self) -> str:
        return f"{self._state} {self._init_pid} {self._task_pid}"

    def _start_task(self) -> None:
        self._state = "starting"
        os.replace("started.new", "started")
        self._send_to_init("start")

    def _stop(self, number: int, grace_seconds: float) -> None:
        """Send the stop signal and schedule SIGKILL after the grace period. A task that hasn't started is killed at once."""
        if self._state == "running" and not self._killed:
            self._send_to_init(f"signal {number}")
            deadline = time.monotonic() + grace_seconds
            self._deadline = min(self._deadline or deadline, deadline)
        else:
            self._kill()

    def _kill(self) -> None:
        """Tell the task's init process to kill the task. Kill the init process itself on the second call, or if the task hasn't
        started.
        """
        if self._killed or self._state in ("preparing", "ready"):
            os.kill(self._init_pid, signal.SIGKILL)
            self._deadline = None
            return
        self._killed = True
        self._send_to_init("kill")
        self._deadline = time.monotonic() + _KILL_TIMEOUT_SECONDS

    def _send_to_init(self, line: str) -> None:
        try:
            os.write(self._commands, line.encode() + b"\n")
        except BrokenPipeError:
            pass  # the init is exiting; EOF on the report pipe handles that

    def _poll_timeout_ms(self) -> int | None:
        due = min(filter(None, (self._deadline, self._paused_until, self._dns_sockets.due)), default=None)
        return None if due is None else max(0, int((due - time.monotonic()) * 1000) + 1)

    # Reports from the init

    def _read_init_reports(self) -> None:
        data = os.read(self._reports_end, _READ_BYTES)
        *lines, self._reports = (self._reports + data).split(b"\n")
        for line in lines:
            keyword, _, rest = line.decode().partition(" ")
            self._handle_report(keyword, rest)
        if not data:
            # The init has exited, normally after all other processes. Namespace teardown is slow, so wait for it only if the
            # init was killed: in that case the teardown is what kills the remaining processes.
            self._unwatch(self._reports_end)
            if self._code is None:
                os.waitpid(self._init_pid, 0)
            if self._code is None and self._state not in ("preparing", "ready"):
                self._code, self._error = 128 + signal.SIGKILL, "the task's init process was killed"
            self._ended_at = time.time_ns()
            self._init_pid = 0

    def _handle_report(self, keyword: str, rest: str) -> None:
        if keyword == "ready":
            self._state = "ready"
            _respond(self._daemon, f"ready {self._init_pid}")
        elif keyword in ("refused", "no-room"):
            _respond(self._daemon, f"{keyword} {rest}")
        elif keyword == "running":
            self._task_pid = _only_child(self._init_pid)
            self._state = "running"
            self._respond_to_all(self._start_waiters, f"running {self._task_pid}")
        elif keyword == "failed":
            self._error = rest.partition(" ")[2]
            self._respond_to_all(self._start_waiters, f"failed {self._error}")
        elif keyword == "probed":
            self._respond_to_all(self._probe_waiters, f"probed {rest}")
        elif keyword == "exited":
            self._code = int(rest)

    def _respond_to_all(self, clients: list[socket.socket], line: str) -> None:
        for client in clients:
            _respond(client, line)
        clients.clear()

    # Output and exit

    def _copy(self, descriptor: int, stream: str) -> None:
        began = time.thread_time()
        data = os.read(descriptor, _READ_BYTES)
        if not data:
            self._unwatch(descriptor)
            return
        self._write_output(stream, data)
        self._paused_until = self._pacer.charge(time.thread_time() - began)
        if self._paused_until is not None:
            self._unwatch_outputs()
        if self._client is not None and (waiting := self._slow_client()) is not None:
            self._unwatch_outputs()
            self._watch(waiting, partial(self._flush_client, self._client, waiting), select.POLLOUT)

    def _slow_client(self) -> int | None:
        """Return the descriptor of the attached client if it has yet to take some output."""
        if self._client is None or self._client.connection is None or not self._client.pending:
            return None
        return self._client.connection.fileno()

    def _flush_client(self, client: AttachedClient, descriptor: int) -> None:
        client.flush()
        if not client.pending:
            self._unwatch(descriptor)
            self._watch_outputs()

    def _write_output(self, stream: str, data: bytes) -> None:
        if self._client is not None:
            self._client.write(stream, data)
            data = data.replace(b"\r\n", b"\n") if self._plan.terminal else data
        self._log.write(stream, data)

    def _drain(self, descriptor: int, stream: str) -> None:
        """Copy the rest of a pipe to the log without blocking. Without namespaces, a writer may have survived the task."""
        os.set_blocking(descriptor, False)
        try:
            while data := os.read(descriptor, _READ_BYTES):
                self._write_output(stream, data)
        except BlockingIOError:
            pass

    def _record_exit(self) -> None:
        """Write the task's exit status to its state directory, unless the task never started."""
        if self._code is None:
            return
        oom = self._code == 128 + signal.SIGKILL and oom_kills(self._plan.oom_counter) > 0
        error = self._error or ("stopped by the host" if self._is_terminated else "")
        record = f"code={self._code}\noom={int(oom)}\nat={self._ended_at}\nerror={error}\n".encode()
        descriptor = os.open("exit.new", os.O_WRONLY)
        os.write(descriptor, record)
        os.ftruncate(descriptor, len(record))
        os.close(descriptor)
        os.replace("exit.new", "exit")


def _respond(client: socket.socket, line: str) -> None:
    try:
        client.sendall(line.encode() + b"\n")
    except OSError:
        pass  # the client disconnected; the next one repeats the request
    client.close()


def _only_child(pid: int) -> int:
    """Return the host PID of the only child of a task's init process `pid`. Inside the task's PID namespace, that child has a
    different PID.
    """
    return int((read(f"/proc/{pid}/task/{pid}/children").split() or ["0"])[0])
