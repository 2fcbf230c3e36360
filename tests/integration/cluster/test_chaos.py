"""A short `make chaos` run, and tests that the chaos checks detect violations."""

from __future__ import annotations

import asyncio
import json
import math
import os
from pathlib import Path
from typing import Any

import pytest

from tests.chaos.cluster.commands import CommandResult
from tests.chaos.cluster.deployers import STEADY, STEADY_PARALLELISM, Release
from tests.chaos.cluster.recorder import (
    ExpectedValue,
    Recorder,
    StartRecord,
    Violation,
    check_expected,
    check_log,
    check_minimum_running,
    check_release,
    check_starts,
    latest_starts,
)
from tests.chaos.cluster.run import run
from tests.support.builders.spec import load

SECONDS = 40.0


@pytest.mark.needs("root", "net", "docker")
@pytest.mark.long  # CI has a longer run, `make chaos`
@pytest.mark.timeout(400)
def test_cluster_keeps_its_invariants_during_a_chaos_run(tmp_path: Path) -> None:
    figures = asyncio.run(run(3, SECONDS, tmp_path))
    print(json.dumps(figures))
    assert int(str(figures["deploys-acknowledged"])) >= 5  # otherwise the run has tested almost nothing
    assert int(str(figures["tasks_started"])) >= 15


@pytest.mark.needs("root", "net")
@pytest.mark.long
def test_a_violation_saves_the_tasks_beside_the_processes_that_run(tmp_path, monkeypatch):
    async def time_out(*_):
        raise Violation("timed out")

    monkeypatch.setattr("tests.chaos.cluster.run._settle", time_out)
    with pytest.raises(Violation, match="timed out"):
        asyncio.run(run(3, 0, tmp_path, with_engine=False, logs=tmp_path / "logs"))
    state = tmp_path / "logs/state"
    tasks = json.loads((state / "steady-tasks.json").read_text())["items"]
    processes = (state / "processes.txt").read_text()
    assert len(tasks) == STEADY.replicas
    assert all(f"task {task['id']} runs" in processes for task in tasks)
    assert "steady" in (state / "node1-status.txt").read_text()
    assert "steady_job" in (state / "steady-why.txt").read_text()
    assert list(state.glob("node*/agent/*"))


def inspect_output(release: int, *, converged: bool = False, updated: int = 0) -> dict[str, Any]:
    """Return the `service inspect -o json` output of a service with the given release."""
    return {
        "service": {"converged": converged, "updated": updated},
        "spec": {"container": {"env": ["A=1", f"RELEASE={release}"]}},
    }


def recorder_of(asked: ExpectedValue[int]) -> Recorder:
    return Recorder(releases={"red": asked})


def test_chaos_check_detects_a_task_started_twice(tmp_path: Path) -> None:
    (tmp_path / "red").mkdir()
    (tmp_path / "red" / "task1").write_text("1 1 node1\n")
    assert check_starts(tmp_path) == 1
    (tmp_path / "red" / "task1").write_text("1 1 node1\n1 1 node1\n")
    with pytest.raises(Violation, match="2 times"):
        check_starts(tmp_path)


def test_chaos_check_detects_a_traceback_in_the_daemon_log(tmp_path: Path) -> None:
    log = tmp_path / "daemon.log"
    log.write_text("level=WARNING no connection\n")
    check_log(log)
    log.write_text("level=ERROR session broke\nTraceback (most recent call last):\nKeyError: 1\n")
    with pytest.raises(Violation, match="KeyError"):
        check_log(log)


def test_chaos_check_detects_that_an_acknowledged_deployment_was_lost() -> None:
    recorder = recorder_of(ExpectedValue(3, open={4, 5}))
    for release in (3, 4, 5):
        check_release(recorder, "red", inspect_output(release))
    for release in (2, 6):
        with pytest.raises(Violation, match="acknowledged"):
            check_release(recorder, "red", inspect_output(release))


def test_chaos_recorder_forgets_unconfirmed_deployments_once_a_later_one_is_acknowledged() -> None:
    recorder = Recorder()
    recorder.next_release("red", may_roll_back=False)
    asked, release = recorder.next_release("red", may_roll_back=False)
    assert (release, asked.possible) == (2, {0, 1, 2})
    asked.note_acknowledged(release)
    assert asked.possible == {2}


def test_chaos_check_allows_a_rolled_back_service_version_until_the_update_completes() -> None:
    asked = ExpectedValue(1, may_roll_back=True)
    asked.note_acknowledged(2)
    asked.note_acknowledged(3)
    recorder = recorder_of(asked)
    check_release(recorder, "red", inspect_output(1))
    check_release(recorder, "red", inspect_output(2, converged=True))  # the update was rolled back
    check_release(recorder, "red", inspect_output(3, converged=True))
    with pytest.raises(Violation, match="acknowledged"):
        check_release(recorder, "red", inspect_output(2))


def test_chaos_check_detects_a_broken_service_version_reported_as_running() -> None:
    recorder = recorder_of(ExpectedValue(1))
    recorder.failing.add(("red", 1))
    check_release(recorder, "red", inspect_output(1))
    for lie in (inspect_output(1, converged=True), inspect_output(1, updated=1)):
        with pytest.raises(Violation, match="can't run"):
            check_release(recorder, "red", lie)


def test_chaos_check_detects_a_node_role_that_was_never_requested() -> None:
    check_expected("the role of node1", ExpectedValue("manager", open={"worker"}), "worker")
    with pytest.raises(Violation, match="the role of node1 is worker"):
        check_expected("the role of node1", ExpectedValue("manager"), "worker")


def test_chaos_check_detects_too_few_running_tasks_unless_they_were_evicted() -> None:
    started = {slot: StartRecord(1, slot, "node1", at=10.0) for slot in ("1", "2", "3", "4")}
    check_minimum_running(3, {"1", "2", "3"}, started, leaving={})
    with pytest.raises(Violation, match="2 slots run"):
        check_minimum_running(3, {"1", "2"}, started, leaving={"node2": math.inf, "node1": 9.0})
    check_minimum_running(3, {"1", "2"}, started, leaving={"node1": math.inf})
    check_minimum_running(3, {"1", "2"}, started, leaving={"node1": 11.0})  # evicted at 11.0; stops once its node learns of it


def test_chaos_helper_returns_the_most_recent_task_start_of_each_replica_slot(tmp_path: Path) -> None:
    for number, (task, node) in enumerate((("task1", "node1"), ("task2", "node2"))):
        (tmp_path / task).write_text(f"7 1 {node}\n")
        os.utime(tmp_path / task, (number, number))
    (tmp_path / "task3").write_text("")  # created but not written yet
    assert latest_starts(tmp_path) == {"1": StartRecord(7, "1", "node2", at=1.0)}


def test_stack_files_deployed_by_the_chaos_run_are_valid() -> None:
    for release in (STEADY, Release(tuning={"update_config": {"failure_action": "pause"}}), Release(shell="no-such-shell")):
        text = release.text("red", 5, Path("/records/red"))
        assert 'RELEASE: "5"' in text
        load(text)


def test_chaos_service_gets_the_defaults_of_one_without_data() -> None:
    (service,) = load(STEADY.text("steady", 1, Path("/records/steady"))).spec.services
    assert service.settings.update.failure_action == "rollback"
    assert service.settings.update.parallelism == STEADY_PARALLELISM
    assert not service.settings.update_group


def test_chaos_command_result_is_classified_as_acknowledged_refused_unknown_or_failed() -> None:
    assert CommandResult(0, "", "").is_acknowledged
    assert CommandResult(3, "", "error[node.demote.quorum]: ...").is_refused
    assert not CommandResult(3, "", "error[daemon.not_a_manager]: ...").is_refused  # another node might accept the command
    assert CommandResult(None, "", "").is_unknown
    assert [CommandResult(code, "", "").outcome for code in (0, 3, None, 1)] == ["acknowledged", "refused", "unknown", "failed"]
