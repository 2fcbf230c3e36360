"""Both executors judge an exit alike, and a stop from outside is a failure."""

from __future__ import annotations

import signal

import pytest

from stackd.agent.executor.docker.engine.external_stop import HISTORY_EVENTS, EngineHistory, was_stopped_unobserved
from stackd.agent.executor.docker.engine.records import ContainerEvent, parse_container
from stackd.agent.executor.exit_status import exit_of, stop_signal
from stackd.agent.executor.monitor.identity import boot_id
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.errors import TaskFault
from stackd.base.time import Instant

STATE = {"Status": "exited", "Pid": 0, "ExitCode": 0, "OOMKilled": False, "Error": "", "FinishedAt": "1970-01-01T00:00:01Z"}
EXITED = parse_container({"Id": "mine", "State": STATE, "Config": {"StopSignal": "SIGINT"}})
DIE = ContainerEvent("mine", "die", Instant(1))
OTHERS = [ContainerEvent("other", "die", Instant(2))] * HISTORY_EVENTS


def kill(number):
    return ContainerEvent("mine", "kill", Instant(1), signal=number)


@pytest.mark.parametrize(
    ("code", "error"),
    [(0, ""), (1, "task: non-zero exit (1)"), (137, "task: non-zero exit (137): killed by the kernel: out of memory")],
)
def test_out_of_memory_kill_is_reported_as_the_cause_only_if_the_task_itself_was_killed(code, error):
    assert exit_of(code, at=Instant(1), oom=True).error == error


@pytest.mark.parametrize(
    ("history", "booted_at", "expected"),
    [
        (EngineHistory([DIE]), 0, False),
        (EngineHistory([kill(signal.SIGHUP), DIE]), 0, False),
        (EngineHistory([kill(signal.SIGINT), DIE]), 0, True),
        (EngineHistory([]), 0, True),
        (EngineHistory([ContainerEvent("mine", "start", Instant(1))]), 0, False),
        (EngineHistory([], has_live_restore=True), 0, False),
        (EngineHistory(OTHERS), 0, False),
        (EngineHistory(OTHERS), 2 * 10**9, True),
    ],
)
def test_container_exit_while_the_daemon_was_down_is_classified_from_dockers_event_history(history, booted_at, expected):
    assert was_stopped_unobserved(EXITED, history, booted_at) is expected


def test_real_time_stop_signals_are_known_within_their_range():
    assert stop_signal("SIGRTMIN+3") == stop_signal("37") == 37
    with pytest.raises(TaskFault):
        stop_signal("RTMAX+1")


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_task_that_lost_its_monitor_was_interrupted_only_if_the_host_has_rebooted(tmp_path, has_rebooted):
    (tmp_path / "monitor").write_text(f"7 100 {'another-boot' if has_rebooted else boot_id()}")
    directory = TaskDirectory(tmp_path)
    assert directory.write_lost(Instant(1)) == directory.exit()
    assert directory.exit().is_interrupted is has_rebooted
