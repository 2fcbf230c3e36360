"""Unit tests of the monitor's components that need no privileges, and of its import footprint."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from stackd.agent.executor import monitor
from stackd.agent.executor.base import TaskExitedError
from stackd.agent.executor.monitor.dns_sockets import DnsSocketHolder, receive_with_sockets
from stackd.agent.executor.monitor.log_file import LogFile
from stackd.agent.executor.monitor.plan import MonitorPlan
from stackd.agent.executor.monitor.rootfs import build, users
from stackd.agent.executor.monitor.rootfs.mountinfo import MountInfo
from stackd.agent.executor.process import executor
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.errors import TaskFault
from stackd.base.time import SECOND, Instant
from stackd.spec.stack import Healthcheck
from tests.support.hosts.process_host import SECONDS, a_task, drive

HEAVY = (
    "typing",
    "re",
    "json",
    "dataclasses",
    "asyncio",
    "subprocess",
    "threading",
    "inspect",
    "logging",
    "pathlib",
    "msgspec",
)


def loaded_with(module: str) -> list[str]:
    root = str(Path(monitor.__file__).parents[4])
    program = f"import sys; sys.path.insert(0, {root!r}); import {module}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-I", "-S", "-c", program], capture_output=True, text=True, check=True)
    return done.stdout.split()


def test_per_task_supervising_process_imports_no_memory_heavy_modules() -> None:
    """There is one monitor per task, and `re` alone costs a megabyte."""
    loaded = loaded_with("stackd.agent.executor.monitor.supervisor")
    assert not set(HEAVY) & (set(loaded) - set(loaded_with("ctypes")))  # newer Pythons' ctypes imports threading
    ours = {name for name in loaded if name.startswith("stackd.")}
    others = {"stackd.agent", "stackd.agent.executor", "stackd.util", "stackd.util.import_guard", "stackd.util.syscalls"}
    assert {name for name in ours if not name.startswith("stackd.agent.executor.monitor")} == others


def test_userspace_port_proxy_imports_no_memory_heavy_modules() -> None:
    """The relay runs inside the monitor process."""
    assert not set(HEAVY) & set(loaded_with("stackd.net.relay.server"))


@pytest.fixture
def log_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def texts(path: Path) -> list[bytes]:
    return [line.split(b" ", 2)[2] for line in path.read_bytes().splitlines()]


def test_log_file_joins_partial_writes_into_whole_lines(log_directory: Path) -> None:
    log = LogFile(1000, 3)
    log.write("o", b"one\ntw")
    log.write("e", b"error\n")
    log.write("o", b"o\nrest")
    assert texts(log_directory / "log") == [b"one", b"error", b"two"]
    log.close()
    assert texts(log_directory / "log")[-1] == b"rest"


def test_log_file_rotates_when_full_and_drops_the_oldest_file(log_directory: Path) -> None:
    log = LogFile(100, 3)
    for number in range(20):
        log.write("o", b"%010d\n" % number)
    assert sorted(path.name for path in log_directory.iterdir()) == ["log", "log.1", "log.2"]
    kept = [int(text) for name in ("log.2", "log.1", "log") for text in texts(log_directory / name)]
    assert kept == list(range(20 - len(kept), 20))


def test_log_rotation_with_a_single_file_starts_an_empty_file(log_directory: Path) -> None:
    log = LogFile(100, 1)
    for number in range(20):
        log.write("o", b"%010d\n" % number)
    assert [path.name for path in log_directory.iterdir()] == ["log"]
    assert (log_directory / "log").stat().st_size <= 100


def test_log_file_reports_lines_lost_to_a_full_disk_once_space_is_available(log_directory: Path) -> None:
    log = LogFile(1000, 3)
    descriptor = log._descriptor
    log._descriptor = os.open("/dev/full", os.O_WRONLY)
    log.write("o", b"a\nb\n")
    log.write("o", b"c\n")
    os.close(log._descriptor)
    log._descriptor = descriptor
    log.write("o", b"d\n")
    assert texts(log_directory / "log") == [b"(3 lines of output lost: no room on disk)", b"d"]


def test_log_file_recovers_after_a_failed_rotation(log_directory: Path) -> None:
    log = LogFile(100, 3)
    log.write("o", b"%050d\n" % 1)
    (log_directory / "log.new").mkdir()  # makes creating the new log file fail
    log.write("o", b"%050d\n" % 2)
    (log_directory / "log.new").rmdir()
    log.write("o", b"3\n")
    assert texts(log_directory / "log.1") == [b"%050d" % 1]
    assert texts(log_directory / "log") == [b"(1 lines of output lost: no room on disk)", b"3"]


@pytest.fixture
def accounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "passwd").write_text("root:x:0:0:root:/root:/bin/sh\n# comment\nanna:x:1000:1001:Anna:/home/anna:/bin/sh\n")
    (tmp_path / "group").write_text("root:x:0:\nanna:x:1001:\nstaff:x:50:bert,anna\n")
    rows = users._rows
    monkeypatch.setattr(users, "_rows", lambda path: rows(str(tmp_path / os.path.basename(path))))


@pytest.mark.parametrize(
    ("user", "uid", "gid", "groups", "home"),
    [
        ("", 0, 0, [0], "/root"),
        ("anna", 1000, 1001, [1001, 50], "/home/anna"),
        ("1000", 1000, 1001, [1001, 50], "/home/anna"),
        ("anna:staff", 1000, 50, [50], "/home/anna"),
        ("77:88", 77, 88, [88], "/"),
        ("77", 77, 0, [0], "/"),
    ],
)
@pytest.mark.usefixtures("accounts")
def test_users_are_resolved_from_the_passwd_and_group_files_of_the_task(
    user: str, uid: int, gid: int, groups: list[int], home: str
) -> None:
    person = users.resolve(user)
    assert (person.uid, person.gid, person.groups, person.home) == (uid, gid, groups, home)


@pytest.mark.usefixtures("accounts")
def test_unknown_user_or_group_raises_the_same_message_as_docker() -> None:
    with pytest.raises(LookupError, match="unable to find user carl: no matching entries in passwd file"):
        users.resolve("carl")
    with pytest.raises(LookupError, match="unable to find group tools"):
        users.resolve("anna:tools")


def test_task_directory_parses_the_exit_record_of_an_oom_kill(tmp_path: Path) -> None:
    (tmp_path / "exit").write_text("code=137\noom=1\nat=5\nerror=\n")
    ended = TaskDirectory(tmp_path).exit()
    assert ended is not None
    assert (ended.code, ended.oom, ended.at) == (137, True, 5)
    assert ended.error == "task: non-zero exit (137): killed by the kernel: out of memory"


def test_corrupt_exit_status_file_is_reported_in_the_tasks_error(tmp_path: Path) -> None:
    (tmp_path / "exit").write_text("code=")
    ended = TaskDirectory(tmp_path).exit()
    assert ended is not None
    assert ended.error.endswith("the file with the task's exit status is corrupt")


def test_exit_status_is_saved_for_a_task_whose_supervising_process_died(tmp_path: Path) -> None:
    directory = TaskDirectory(tmp_path)
    assert directory.exit() is None
    assert directory.write_lost(Instant(7)) == directory.exit()


def test_overlayfs_upper_directory_stays_on_disk_if_the_kernel_lacks_the_volatile_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before Linux 5.10 the option fails with EINVAL, which must not trigger the fallback to tmpfs."""
    mounted = []

    def old_kernel(source: str, target: str, kind: str, flags: int = 0, options: str = "") -> None:
        if "volatile" in options:
            raise OSError(errno.EINVAL, "Invalid argument")
        mounted.append((target, options))

    monkeypatch.setattr(build.kernel, "mount", old_kernel)
    monkeypatch.chdir(tmp_path)
    for name in ("upper", "work", "stage", "lower", "root"):
        Path(name).mkdir()
    build._overlay(MonitorPlan(argv=(), env=(), working_dir="/", isolated=True, is_volatile=True), "lower", "/")
    target, options = mounted[-1]
    assert target == "root/"
    assert "upperdir=upper/0," in options


def test_mountinfo_parser_decodes_escaped_paths_and_propagation_tags() -> None:
    line = "36 35 98:0 /top /mnt/mes\\040données\\134 ro,noatime shared:1 master:2 - ext4 /dev/root rw\n"
    mount = MountInfo(line.encode())
    assert (mount.path, mount.root, mount.kind) == ("/mnt/mes données\\", "/top", "ext4")
    assert (mount.peers, mount.read_only) == ("shared:1 master:2", True)


class FakeEventLoop:
    """Fake monitor event loop that records the registered read handlers."""

    def __init__(self) -> None:
        self.handlers: dict[int, Callable[[], None]] = {}
        self.names = DnsSocketHolder(self.handlers.__setitem__, lambda descriptor: self.handlers.pop(descriptor, None))


def test_tasks_supervising_process_serves_dns_while_no_daemon_is_connected() -> None:
    monitor = FakeEventLoop()
    questions, stream = socket.socket(socket.AF_INET, socket.SOCK_DGRAM), socket.socket()
    first, ours = socket.socketpair()
    monitor.names.lend(ours, [questions, stream], ())
    assert first.recv(9) == b"held\n"
    assert monitor.handlers[questions.fileno()].__name__ == "_note_query"
    first.close()
    monitor.handlers[ours.fileno()]()
    assert [one.__name__ for one in monitor.handlers.values()] == ["handle_query"]
    second, ours = socket.socketpair()
    monitor.names.borrow(ours)
    said, copies = receive_with_sockets(second, 9)
    assert (said, len(copies)) == (b"held\n", 2)
    assert monitor.handlers[questions.fileno()].__name__ == "_note_query"
    for one in (second, ours, questions, stream, *copies):
        one.close()


@pytest.mark.parametrize("daemon_reads", [True, False])
def test_standby_dns_server_answers_only_a_query_that_a_connected_daemon_leaves_unread(monkeypatch, daemon_reads: bool) -> None:
    monkeypatch.setattr("stackd.agent.executor.monitor.dns_sockets.STALL_SECONDS", 0)
    monitor, (daemon, ours) = FakeEventLoop(), socket.socketpair()
    with daemon, socket.socket(type=socket.SOCK_DGRAM) as task, socket.socket(type=socket.SOCK_DGRAM) as questions:
        questions.bind(("127.0.0.1", 0))
        monitor.names.lend(ours, [questions, socket.socket()], ())
        for id in (b"q1", b"q2"):
            task.sendto(id + b"\1\0\0\1" + bytes(6) + b"\2db\0\0\1\0\1", questions.getsockname())
        questions.recv(1, socket.MSG_PEEK)
        monitor.handlers[questions.fileno()]()
        if daemon_reads:
            questions.recv(512)
        monitor.names.on_timer()
        monitor.handlers[questions.fileno()]()
        assert questions.recv(2) == b"q2"
        assert daemon_reads or task.recv(2) == b"q1"
        monitor.names.close()


def test_standby_dns_server_tolerates_a_daemon_that_disconnects_while_taking_over_its_sockets() -> None:
    monitor = FakeEventLoop()
    daemon, ours = socket.socketpair()
    daemon.close()
    monitor.names.borrow(ours)
    monitor.handlers[ours.fileno()]()
    assert monitor.handlers == {}


@pytest.fixture
def without_isolation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run tasks as plain processes, even if the tests run as root."""
    monkeypatch.setattr(executor, "may_isolate", lambda: False)


@pytest.mark.usefixtures("without_isolation")
def test_result_of_a_health_check_reaches_the_daemon(tmp_path: Path) -> None:
    async def script(bench) -> None:
        check = Healthcheck(test=("CMD-SHELL", "echo no database; exit 1"), interval_ns=SECOND // 100, retries=1)
        with pytest.raises(TaskExitedError, match=r"unhealthy container: .*no database"):
            await asyncio.wait_for(bench.running(a_task("sleep", "100", healthcheck=check)), SECONDS)

    drive(tmp_path, script)


@pytest.mark.usefixtures("without_isolation")
def test_reason_why_a_program_cannot_start_reaches_the_daemon(tmp_path: Path) -> None:
    async def script(bench) -> None:
        task = bench.controller(a_task("/no/such/program"))
        await task.prepare()
        with pytest.raises(TaskFault) as fault:
            await task.start()
        assert fault.value.message == 'exec: "/no/such/program": no such file or directory'

    drive(tmp_path, script)
