"""A real node for tests: `stackd up` in its own process, with one executor, and cleaned up afterwards.

Tests observe it as a user would, through the CLI (`cli`) and the local API, never through the daemon's internals. Every wait
has a timeout; waits for services use the daemon's Watch stream. Anything left after teardown (containers, monitors, interfaces,
mounts, cgroups) fails the test.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from stackd.api.control.service import EVENTS, SERVICES, STATUS, TASKS, VERSION, WATCH, EventsRequest, ListRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.api.transport.paths import socket_path
from stackd.api.views import EventView, ServiceView, StatusView, TaskView
from stackd.base.errors import StackdError
from tests.support.hosts.dockerd import WITH_HOSTNAME, PrivateDockerd
from tests.support.hosts.other_user import as_user, program_for
from tests.support.hosts.shared_state import command_lines
from tests.support.hosts.warm_cli import WARM_CLI, Fork
from tests.support.registry_isolation import disable_tag_resolution

Services = dict[str, ServiceView]

disable_tag_resolution()

STACKD = (str(Path(sys.executable).with_name("stackd")),)
"""The `stackd` console script of the environment that runs the tests."""

ELECTION_SECONDS = 5.0
WAIT_SECONDS = 60.0
"""Default timeout for waits: several hundred times the usual duration on an idle machine."""
POLL_INTERVAL_SECONDS = 0.03
MAX_POLL_INTERVAL_SECONDS = 0.2
"""A long wait polls less often, because each poll takes CPU from what it waits for."""
NOT_YET = (StackdError, OSError, LookupError, StopIteration, ValueError, subprocess.SubprocessError)
"""Exceptions that polling retries, because they mean that an object doesn't exist yet or a daemon is briefly unreachable."""
NOBODY = 65534
"""User and group ID of rootless nodes."""


class CommandResult(NamedTuple):
    """Exit code and output of a finished command."""

    code: int
    out: str
    err: str

    def json(self) -> Any:
        return json.loads(self.out)


class RunningNode:
    """A node under `home`, with its stack files in `source` and its state in `data`. It can be restarted repeatedly.

    If `uid` is given, the daemon and commands run as that user, who must own `home`.
    """

    def __init__(self, home: Path, executor: str, engine: PrivateDockerd | None = None, uid: int | None = None) -> None:
        self.home = home
        self.source = home / "source"
        self.data = home / "data"
        self.executor = executor
        self.engine = engine
        self.follows: Sequence[str] = (str(self.source),)
        self._uid = uid
        self.program: Sequence[str] = STACKD if uid is None else (program_for(uid).python, "-m", "stackd.cli")
        """The stackd executable for the daemon and commands. For the daemon, a change takes effect at the next start."""
        self.where: Sequence[str] = ()
        """Command prefix that runs a command on the node's host."""
        self._process: subprocess.Popen[bytes] | Fork | None = None
        self._starts = 0
        self._bridges: set[str] = set()
        self.source.mkdir()

    # The daemon

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def start(self) -> RunningNode:
        """Start the daemon, and wait until it responds."""
        self._process = self.launch()
        self.eventually(self._responds, "the daemon answers")
        return self

    def launch(self) -> subprocess.Popen[bytes] | Fork:
        """Start `stackd up` without waiting for it."""
        arguments = ["up", *self.follows, "--data-dir", str(self.data), "--executor", self.executor, "--log-level", "info"]
        if self.engine is not None:
            arguments += ["--docker-host", self.engine.url]
        return self._start_daemon(arguments, self._account())

    def _start_daemon(
        self,
        arguments: Sequence[str],
        account: dict[str, Any],
        *,
        enter: Sequence[str] = (),
        hostname: str = "",
        number: int = 0,
    ) -> subprocess.Popen[bytes] | Fork:
        """Start a daemon in its own session, as a fork if possible. `enter`, `hostname` and `number` describe its host."""
        words = [*self.program, *map(str, arguments)]
        earlier_starts = self._starts
        self._starts += 1
        with (self.home / "daemon.log").open("ab") as log:
            if self._runs_own_stackd:
                fork = WARM_CLI.start_daemon(
                    enter, words, account["env"], log, hostname=hostname, host_number=number, earlier_starts=earlier_starts
                )
                if fork is not None:
                    return fork
            naming = (*WITH_HOSTNAME, hostname) if hostname else ()
            return subprocess.Popen(
                [*enter, *naming, *words], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, **account
            )

    @property
    def _runs_own_stackd(self) -> bool:
        """Return True if the program and the user are those of the tests, which a fork has too."""
        return self.program == STACKD and self._uid is None

    def stop(self) -> int:
        """Stop the daemon with SIGINT, and return its exit code."""
        return self._end(signal.SIGINT)

    def kill(self) -> None:
        """Kill the daemon with SIGKILL."""
        self._end(signal.SIGKILL)

    def ended(self) -> int:
        """Wait until the daemon exits, and return its exit code."""
        process, self._process = self._process, None
        assert process is not None
        try:
            return process.wait(WAIT_SECONDS)
        except subprocess.TimeoutExpired:
            self._process = process
            raise

    def _end(self, number: signal.Signals) -> int:
        assert self._process is not None
        self._process.send_signal(number)
        return self.ended()

    def _responds(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, f"the daemon has exited\n{self.report()}"
        with contextlib.suppress(StackdError), self.client() as client:
            return bool(client.call(VERSION, Empty()).version)
        return False

    def _account(self) -> dict[str, Any]:
        """Return the Popen arguments for the user that runs the daemon and commands."""
        environment = {**os.environ, "STACKD_HOST": self.host, "STACKD_DATA_DIR": str(self.data)}
        if self._uid is None:
            return {"env": environment}
        return {"env": environment | program_for(self._uid).environment, "cwd": self.home, **as_user(self._uid)}

    # Commands and the API

    @property
    def host(self) -> str:
        return f"unix://{socket_path(self.data)}"

    def client(self) -> Client:
        return Client(self.host)

    def cli(self, *arguments: str | Path, seconds: float = WAIT_SECONDS) -> CommandResult:
        """Run a real `stackd` command against this node."""
        words = [*self.program, *map(str, arguments)]
        account = self._account()
        if self._runs_own_stackd:
            forked = WARM_CLI.run(self.where, words, account["env"], seconds)
            if forked is not None:
                return CommandResult(*forked)
        command = [*self.where, *words]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds, check=False, **account
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    @contextlib.contextmanager
    def cli_in_background(self, *arguments: str | Path, stderr: int = subprocess.PIPE) -> Iterator[subprocess.Popen[str]]:
        """Run a real `stackd` command in the background for the duration of the block."""
        process = subprocess.Popen(
            [*self.where, *self.program, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            **self._account(),
        )
        try:
            yield process
        finally:
            process.kill()
            process.communicate()

    def down(self) -> CommandResult:
        """Run `stackd down`, whether or not the daemon is running."""
        engine = () if self.engine is None else ("--docker-host", self.engine.url)
        self._bridges.update(self._interfaces())
        return self.cli("down", "--data-dir", self.data, *engine)

    def load_image(self, archive: bytes) -> None:
        """Load an image archive into this node's Docker Engine or image store."""
        file = self.home / "image.tar"
        file.write_bytes(archive)
        if self.engine is not None:
            self.engine.docker("load", "--input", str(file))
        else:
            done = self.cli("image", "load", file)
            assert done.code == 0, done.err
        file.unlink()

    def status(self) -> StatusView:
        with self.client() as client:
            return client.call(STATUS, Empty())

    def services(self) -> Services:
        return by_name(self._read(SERVICES, ListRequest()).items)

    def tasks(self, service: str) -> list[TaskView]:
        """Return the service's current tasks, ordered by slot."""
        return self._tasks(ListRequest(service=service, history=False))

    def history(self, service: str) -> list[TaskView]:
        """Return all tasks of the service, including finished ones, ordered by slot and newest first."""
        return self._tasks(ListRequest(service=service))

    def _tasks(self, request: ListRequest) -> list[TaskView]:
        return list(self._read(TASKS, request).items)

    def _read(self, method: Any, request: Any) -> Any:
        """Make a read-only call, waiting for an election to end. On a busy machine, a stalled leader can lose its role."""
        deadline = time.monotonic() + ELECTION_SECONDS
        while True:
            try:
                with self.client() as client:
                    return client.call(method, request)
            except StackdError as error:
                if error.code != "manager.no_leader" or time.monotonic() > deadline:
                    raise
            time.sleep(POLL_INTERVAL_SECONDS)

    def events(self) -> list[EventView]:
        with self.client() as client:
            return list(client.stream(EVENTS, EventsRequest(limit=1000)))

    # The source

    def write(self, name: str, text: str | bytes) -> Path:
        """Atomically write a file into the directory that the node deploys stacks from, as editors do."""
        path = self.source / name
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = self.home / "draft"
        draft.write_bytes(text.encode() if isinstance(text, str) else text)
        draft.chmod(0o644)
        return draft.replace(path)

    def change(self, service: str, change: Callable[[], object]) -> ServiceView:
        """Call `change`, then wait until the service has a new version and has converged."""
        before = self.services()[service].version
        change()
        seen = self.until(
            lambda services: services[service].version > before and services[service].converged, f"{service} has changed"
        )
        return seen[service]

    # Waiting

    def until(self, true: Callable[[Services], object], what: str, seconds: float = WAIT_SECONDS) -> Services:
        """Watch the services until the predicate `true` holds, and return them.

        A missing service counts as false. If the stream breaks while the daemon is running, as after a leader change, it is
        reopened.
        """
        deadline, last_error = time.monotonic() + seconds, ""
        while (left := deadline - time.monotonic()) > 0 and (self._process is None or self._process.poll() is None):
            with self.client() as client:
                overdue = threading.Timer(left, client.close)
                overdue.start()
                try:
                    for snapshot in client.stream(WATCH, ListRequest()):
                        services = by_name(snapshot.items)
                        with contextlib.suppress(KeyError):
                            if true(services):
                                return services
                except StackdError as error:
                    last_error = f" ({error})"
                finally:
                    overdue.cancel()
            time.sleep(POLL_INTERVAL_SECONDS)
        raise AssertionError(f"timed out after {seconds} s waiting for: {what}{last_error}\n{self.report()}")

    def converged(self, *names: str) -> Services:
        """Wait until these services have converged."""
        return self.until(lambda services: all(services[name].converged for name in names), f"{', '.join(names)} converged")

    def eventually[T](self, probe: Callable[[], T], what: str, seconds: float = WAIT_SECONDS) -> T:
        """Poll a condition until its result is true, and return the result."""
        return poll_until(probe, what, seconds, self.report)

    @contextlib.contextmanager
    def watching(self) -> Iterator[list[Services]]:
        """Collect every snapshot of the services during the block. The list is complete once the block exits."""
        seen: list[Services] = []
        first = threading.Event()
        client = self.client()

        def read() -> None:
            with contextlib.suppress(StackdError):
                for snapshot in client.stream(WATCH, ListRequest()):
                    seen.append(by_name(snapshot.items))
                    first.set()

        reader = threading.Thread(target=read)
        reader.start()
        try:
            assert first.wait(WAIT_SECONDS)
            yield seen
        finally:
            client.close()
            reader.join()

    def report(self) -> str:
        """Return diagnostics for a failure message: the daemon's log, sources, services, tasks and events."""
        log = (self.home / "daemon.log").read_text(errors="replace")[-4000:] if (self.home / "daemon.log").exists() else ""
        lines = [f"--- daemon's log\n{log}"]
        with contextlib.suppress(StackdError):
            lines += ["--- sources", *(repr(one) for one in self.status().sources)]
            lines += ["--- services", *(repr(one) for one in self.services().values())]
            lines += ["--- tasks", *(repr(one) for name in self.services() for one in self.history(name))]
            lines += ["--- events", *(f"{one.at} {one.kind} {one.subject} {one.message}" for one in self.events()[-30:])]
        return "\n".join(lines)

    # Teardown

    def close(self) -> None:
        """Tear the node down. Raises AssertionError if it left anything behind."""
        try:
            if self.data.exists():
                done = self.down()
                assert done.code == 0, f"stackd down: {done.err}\n{self.report()}"
            if self._process is not None:
                assert self.ended() == 0
            self.eventually(lambda: not self.leftovers(), f"nothing is left: {self.leftovers()}")
        finally:
            self._clear()

    def _clear(self) -> None:
        """Kill the daemon and its tasks unconditionally."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            self._process.wait()
        for pid in self._processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        if self.engine is not None:
            self.engine.remove_containers(self.containers)
        for interface in self._interfaces():
            subprocess.run(["ip", "link", "delete", interface], check=False, capture_output=True)

    def leftovers(self) -> list[str]:
        """Return the resources that this node has on the host outside its directory."""
        group = f"stackd-{_digest(self.data / 'process')}"
        groups = [path for place in ("*/", "") for path in Path("/sys/fs/cgroup").glob(f"{place}{group}")]
        mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if f"{self.data}/" in line]
        processes = [f"process {pid}: {_content(Path(f'/proc/{pid}/cmdline'))!r}" for pid in self._processes()]
        network = [*self._interfaces(), *self._tables()]
        return [*processes, *map(str, groups), *mounts, *network, *self.containers(), *self._secrets()]

    def _processes(self) -> list[int]:
        """Return the PIDs of the daemon and its task monitor processes, which have the data directory in their command line."""
        place = str(self.data).encode()
        return [pid for pid, command in command_lines().items() if place in command]

    def _interfaces(self) -> list[str]:
        if self.executor != "process" or self._uid or os.geteuid():
            return []
        output = subprocess.run(["ip", "-j", "-d", "link"], capture_output=True, text=True, check=True).stdout
        return [link["ifname"] for link in json.loads(output) if str(self.data) in link.get("ifalias", "")]

    def _tables(self) -> list[str]:
        """Return the nftables tables of this node's deleted bridges. A parallel test's node may have reused a bridge's name."""
        if not self._bridges:
            return []
        output = subprocess.run(["nft", "list", "tables"], capture_output=True, text=True, check=True).stdout
        deleted = self._bridges - {name for _, name in socket.if_nameindex()}
        return [line for line in output.splitlines() if line.split()[-1] in deleted]

    def containers(self) -> list[str]:
        """Return the IDs of all Docker containers of this node."""
        if self.engine is None or not (self.data / "docker/id").exists():
            return []
        return self.engine.docker("ps", "--all", "--quiet", "--filter", f"label=stackd.data={self._engine_id()}").split()

    def _secrets(self) -> list[str]:
        if self.engine is None or not (self.data / "docker/id").exists():
            return []
        return [str(path) for path in Path("/run").glob(f"stackd-*/{self._engine_id()}")]

    def _engine_id(self) -> str:
        return (self.data / "docker/id").read_text().strip()


@contextlib.contextmanager
def running_node(
    executor: str, engine: PrivateDockerd | None = None, *, uid: int | None = None, started: bool = True
) -> Iterator[RunningNode]:
    """Provide a node in a temporary directory, and remove both afterwards."""
    home = Path(tempfile.mkdtemp(prefix="stackd-node-"))
    try:
        node = RunningNode(home, executor, engine, uid)
        if uid is not None:
            for path in (home, node.source):
                os.chown(path, uid, uid)
        try:
            yield node.start() if started else node
        except BaseException:
            with contextlib.suppress(Exception):  # report the original failure, not the teardown's
                node.close()
            raise
        node.close()
    finally:
        shutil.rmtree(home, ignore_errors=True)


def by_name(services: Sequence[ServiceView]) -> Services:
    return {service.name: service for service in services}


def poll_until[T](probe: Callable[[], T], what: str, seconds: float, report: Callable[[], str]) -> T:
    """Poll a condition until its result is true, and return the result. Exceptions in `NOT_YET` are retried."""
    began = time.monotonic()
    deadline = began + seconds
    while True:
        last_error = ""
        try:
            if found := probe():
                return found
        except NOT_YET as error:
            last_error = f" ({error!r})"
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {seconds} s waiting for: {what}{last_error}\n{report()}")
        waited = time.monotonic() - began
        time.sleep(min(POLL_INTERVAL_SECONDS + waited / 20, MAX_POLL_INTERVAL_SECONDS))


def free_port(row: int = 1) -> int:
    """Return the first of `row` consecutive free ports.

    They are below the ephemeral range, where the kernel could give a port to another socket before the test uses it.
    """
    while True:
        first = random.SystemRandom().randrange(10_000, 30_000)
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(first, first + row):
                stack.enter_context(socket.socket()).bind(("", port))
            return first


def http(port: int) -> str:
    """Return the response body from a local HTTP port, or "" if the request fails."""
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=2) as answer:
            body: bytes = answer.read()
            return body.decode()
    except OSError:
        return ""


def alive(pid: int) -> bool:
    """Return True if the process is running and is not a zombie."""
    return bool(_content(Path(f"/proc/{pid}/cmdline")))


def _digest(path: Path) -> str:
    """Return the hash of a process executor's directory, as used in its cgroup names."""
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:12]


def _content(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
