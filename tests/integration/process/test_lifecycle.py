"""Lifecycle tests of process tasks on a real kernel: prepare, start, exit codes, signals, health checks, stop and remove."""

from __future__ import annotations

import os
import select
import signal
import time
from pathlib import Path

import pytest

from stackd.agent.executor.base import StopTerms, TaskExitedError
from stackd.agent.executor.process.controller import ProcessController
from stackd.base.errors import TaskFault
from stackd.base.time import SECOND, Duration
from stackd.spec.stack import Healthcheck
from stackd.util.syscalls import pidfd_open
from tests.support.hosts.process_host import (
    ProcessHarness,
    a_task,
    assert_no_leaks,
    drive,
    lines_of,
    output_of,
    sh,
    until,
    until_logged,
)
from tests.support.hosts.shared_state import command_lines

pytestmark = pytest.mark.needs("root", "net")


def test_task_run_without_docker_reports_exit_code_and_output_and_is_removed_cleanly(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        with assert_no_leaks(tmp_path):
            task = await bench.running(sh("echo out; echo err >&2; exit 3"))
            ended = await task.wait()
            assert (ended.code, ended.error, ended.oom) == (3, "task: non-zero exit (3)", False)
            assert ended.at > 0
            assert [(line.stream, line.line) for line in await lines_of(task)] == [("stdout", b"out"), ("stderr", b"err")]
            assert await task.stop() == ended
            assert await bench.executor.known_tasks() != ()
            await task.remove()
            await task.remove()
            assert await bench.executor.known_tasks() == ()

    drive(tmp_path, script)


def test_task_that_exits_with_zero_reports_no_error(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        ended, _ = await bench.ended(sh("exit 0"))
        assert (ended.code, ended.error) == (0, "")

    drive(tmp_path, script)


def test_prepared_task_does_not_run_until_it_is_started(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(sh("echo ran"))
        await task.prepare()
        await task.prepare()
        assert await task.pid() == 0
        found = await task.adopt()
        assert found is not None
        assert (found.running, found.exit, found.handle.pid) == (False, None, 0)
        assert await output_of(task) == ""
        await task.start()
        await task.wait()
        assert await output_of(task) == "ran"

    drive(tmp_path, script)


def test_stopping_a_prepared_task_never_runs_its_command(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(sh("echo ran"))
        await task.prepare()
        assert await task.stop() is None
        assert await output_of(task) == ""

    drive(tmp_path, script)


def test_starting_a_task_twice_runs_its_command_once(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("echo once; sleep 60"))
        first = await task.pid()
        assert (await task.start()).pid == first
        assert Path(f"/proc/{first}/comm").read_text() == "sh\n"
        await until_logged(task, "once")
        await task.stop()
        assert await output_of(task) == "once"

    drive(tmp_path, script)


def test_sigterm_stops_a_task_without_a_signal_handler(tmp_path: Path) -> None:
    """The command runs under an init process. As PID 1 it would ignore signals that it has no handler for."""

    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(a_task("sleep", "60"))
        ended = await task.stop()
        assert ended is not None
        assert ended.code == 128 + signal.SIGTERM, "as if the signal had been ignored"

    drive(tmp_path, script)


def test_stop_sends_the_configured_stop_signal(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        trap = "trap 'echo got usr1; exit 5' USR1; echo ready; while :; do sleep 0.05; done"
        task = await bench.running(sh(trap, stop_signal="SIGUSR1"))
        await until_logged(task, "ready")
        ended = await task.stop()
        assert ended is not None
        assert ended.code == 5
        assert "got usr1" in await output_of(task)

    drive(tmp_path, script)


@pytest.mark.parametrize(
    ("extensions", "period"),
    [([], SECOND // 5), ([SECOND // 4] * 100, SECOND // 4), ([3600 * SECOND], SECOND // 5)],
    ids=["own", "longer", "taken back"],
)
def test_all_processes_of_a_task_are_killed_after_the_stop_grace_period(
    tmp_path: Path, extensions: list[int], period: int
) -> None:
    async def script(bench: ProcessHarness) -> None:
        stubborn = "trap '' TERM; (trap '' TERM; setsid sleep 61.5) & echo ready; while :; do sleep 0.05; done"
        task = await bench.running(sh(stubborn, stop_grace_ns=Duration(SECOND // 5)))
        await until_logged(task, "ready")
        granted = iter(extensions)
        ended = await task.stop(StopTerms(extension=lambda: next(granted, 0)))
        assert ended is not None
        assert (ended.code, ended.killed_after_ns) == (137, period)
        await until(lambda: not _running("61.5"), "the task's grandchild is gone")

    drive(tmp_path, script)


@pytest.mark.parametrize(("trap", "is_handled"), [("trap : USR1", True), ("trap : TERM", False), ("trap '' USR1", False)])
def test_only_a_handler_for_the_task_s_own_stop_signal_counts(tmp_path: Path, trap: str, is_handled: bool) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(sh(f"{trap}; echo ready; sleep 60; true", stop_signal="SIGUSR1"))
        await task.prepare()
        started = await task.start()
        await until_logged(task, "ready")
        status = Path(f"/proc/{started.pid}/status")
        await until(lambda: "(sleeping)" in status.read_text(), "the shell waits")  # it blocks all signals while it forks
        assert task.handles_stop_signal(started.pid) is is_handled

    drive(tmp_path, script)


def test_background_processes_are_killed_when_the_main_process_exits(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        ended, _ = await bench.ended(sh("setsid sleep 62.5 & exit 0"))
        assert ended.code == 0
        await until(lambda: not _running("62.5"), "the orphan is gone")

    drive(tmp_path, script)


def test_task_killed_by_an_external_sigkill_reports_exit_code_137(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(a_task("sleep", "60"))
        os.kill(await task.pid(), signal.SIGKILL)
        ended = await task.wait()
        assert (ended.code, ended.error) == (137, "task: non-zero exit (137)")

    drive(tmp_path, script)


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (("no-such-program",), 'exec: "no-such-program": executable file not found in $PATH'),
        (("/no/such/program",), 'exec: "/no/such/program": no such file or directory'),
        (("/etc/hostname",), 'exec: "/etc/hostname": permission denied'),
    ],
)
def test_start_reports_a_readable_error_when_exec_fails(tmp_path: Path, command: tuple[str, ...], words: str) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(a_task(*command))
        await task.prepare()
        with pytest.raises(TaskFault) as fault:
            await task.start()
        assert (fault.value.code, fault.value.message) == ("agent.process.exec", words)

    drive(tmp_path, script)


def test_task_without_a_command_is_rejected_with_a_hint(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault) as fault:
            await bench.controller(a_task()).prepare()
        assert fault.value.code == "agent.process.no_command"
        assert fault.value.hint

    drive(tmp_path, script)


def test_failed_task_setup_leaks_no_host_resources(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("exit 0", user="nobody-of-that-name")
        task = bench.controller(context)
        with assert_no_leaks(tmp_path):
            with pytest.raises(TaskFault) as fault:
                await task.prepare()
            assert fault.value.message == "unable to find user nobody-of-that-name: no matching entries in passwd file"

    drive(tmp_path, script)


def test_start_waits_until_the_task_is_healthy(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        tenth = Duration(SECOND // 10)
        check = Healthcheck(test=("CMD-SHELL", "test -e /tmp/up"), interval_ns=tenth, start_period_ns=Duration(60 * SECOND))
        task = bench.controller(sh("sleep 0.5; touch /tmp/up; sleep 60", healthcheck=check))
        await task.prepare()
        began = time.monotonic()
        await task.start()
        assert time.monotonic() - began > 0.4

    drive(tmp_path, script)


def test_start_reports_the_exit_code_of_a_task_that_exits_before_it_is_healthy(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(sh("sleep 0.2; exit 9", healthcheck=Healthcheck(test=("CMD", "false"))))
        await task.prepare()
        with pytest.raises(TaskExitedError) as fault:
            await task.start()
        assert fault.value.exit.code == 9

    drive(tmp_path, script)


def test_unhealthy_task_is_stopped_and_its_error_includes_the_health_check_output(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        check = Healthcheck(
            test=("CMD-SHELL", "test -e /tmp/up || { seq 1000; echo no longer up; exit 1; }"),
            interval_ns=Duration(SECOND // 10),
            retries=2,
            start_period_ns=Duration(60 * SECOND),
        )
        task = await bench.running(sh("touch /tmp/up; sleep 60", healthcheck=check))
        Path(f"/proc/{await task.pid()}/root/tmp/up").unlink()
        ended = await task.wait()
        assert ended.error.startswith("task: non-zero exit (143): unhealthy container: ")
        assert ended.error.endswith("no longer up")

    drive(tmp_path, script)


def test_health_check_that_times_out_is_killed_and_counts_as_failed(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        quick = Duration(SECOND // 10)
        check = Healthcheck(test=("CMD", "sleep", "63.5"), interval_ns=quick, timeout_ns=quick, retries=1)
        task = bench.controller(a_task("sleep", "60", healthcheck=check))
        await task.prepare()
        with pytest.raises(TaskExitedError, match="no answer within"):
            await task.start()
        assert not _running("63.5")

    drive(tmp_path, script)


def test_tasks_keep_running_and_starting_after_the_server_that_forks_their_supervisors_is_killed(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        first = await bench.running(a_task("sleep", "60"))
        zygote = parent_of(monitor_of(first))
        with open(pidfd_open(zygote), "rb") as process:
            os.kill(zygote, signal.SIGKILL)
            assert select.select([process], [], [], 10)[0]
        second = await bench.running(a_task("sleep", "60"))
        assert parent_of(monitor_of(second)) not in (zygote, 1)
        for task in (first, second):
            words = Path(f"/proc/{monitor_of(task)}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
            assert words[-1] == bytes(task._directory.path), "the command line must show the task directory"
            ended = await task.stop()
            assert ended is not None
            assert ended.code == 143

    drive(tmp_path, script)


def monitor_of(task: ProcessController) -> int:
    return task._directory.monitor_pid()


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def _running(argument: str) -> list[int]:
    """Return the PIDs of the host's processes whose last command-line argument is `argument`."""
    return [pid for pid, command in command_lines().items() if command.endswith(f"\0{argument}\0".encode())]
