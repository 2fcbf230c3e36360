"""The task runner's state machine, on a fake host in virtual time."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator

import pytest

from stackd.agent.executor.exit_status import exit_of
from stackd.api.agent.logs import LogLine
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.agent import a_host, a_spec, until
from tests.support.builders.task_runner import RunnerHarness, scenario, working
from tests.support.simulator.host import FakeHost

STARTUP_STATES = [
    TaskState.ACCEPTED,
    TaskState.PREPARING,
    TaskState.READY,
    TaskState.STARTING,
    TaskState.RUNNING,
]


def test_agent_moves_a_task_through_every_state_in_order() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            assert bench.states() == STARTUP_STATES
            assert bench.runner.status.pid > 0
            assert bench.runner.status.container_id == "c-t1"

    scenario(main)


def test_task_whose_desired_state_is_ready_is_prepared_but_not_started() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, desired=TaskState.READY) as bench:
            await asyncio.sleep(100)
            assert bench.state == TaskState.READY
            assert host.starts.total() == 0
            bench.set_desired(TaskState.RUNNING)
            await bench.reach(TaskState.RUNNING)
            assert bench.states() == STARTUP_STATES

    scenario(main)


def test_raising_a_tasks_desired_state_does_not_interrupt_the_creation_of_its_container() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:pulls-in-60s", desired=TaskState.READY) as bench:
            await asyncio.sleep(59)
            bench.set_desired(TaskState.RUNNING)
            await asyncio.sleep(1.5)
            assert bench.state == TaskState.RUNNING

    scenario(main)


def test_runner_maps_exit_zero_to_complete_and_other_codes_to_failed() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:exits-0-after-2s") as bench:
            await bench.reach(TaskState.COMPLETE)
            assert (bench.runner.status.exit_code, bench.runner.status.error) == (0, "")
            assert bench.runner.status.last_lines == ("started",), "a replica is not meant to exit"
        other = a_host()
        async with working(other, "img:exits-3-after-2s") as bench:
            await bench.reach(TaskState.FAILED)
            assert (bench.runner.status.exit_code, bench.runner.status.error) == (3, "task: non-zero exit (3)")
            assert bench.runner.status.pid == 0

    scenario(main)


def test_failed_task_status_includes_its_last_log_lines_if_they_are_readable() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:exits-3-after-2s") as bench:
            await bench.reach(TaskState.RUNNING)
            host.containers["t1"].lines += [(Instant(9), text) for text in (b"one", b"two \xff", b"  ", b"x" * 1000)]
            await bench.reach(TaskState.FAILED)
            two, long = bench.runner.status.last_lines
            assert (two, len(long)) == ("two \ufffd", 200)
        async with working(a_host(), "img:exits-3-after-2s") as bench:
            await bench.reach(TaskState.RUNNING)
            bench.runner.controller.logs = _broken_log
            await bench.reach(TaskState.FAILED)
            assert (bench.runner.status.exit_code, bench.runner.status.last_lines) == (3, ())

    scenario(main)


async def _broken_log(**_wishes: object) -> AsyncIterator[list[LogLine]]:
    raise OSError(errno.EIO, "the disk is broken")
    yield []


def test_permanent_error_marks_a_preparing_task_rejected_and_a_starting_task_failed() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:missing") as bench:
            await bench.reach(TaskState.REJECTED)
            assert bench.runner.status.error == "No such image: img:missing"
        async with working(a_host(), "img:fails-at-start") as bench:
            await bench.reach(TaskState.FAILED)
            assert bench.runner.status.error == "exec: no such file or directory"

    scenario(main)


def test_permanent_task_fault_is_logged_once_with_its_code(caplog: pytest.LogCaptureFixture) -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:missing") as bench:
            await bench.reach(TaskState.REJECTED)
            await asyncio.sleep(60)

    with caplog.at_level("INFO", "stackd.agent.tasks.runner"):
        scenario(main)
    assert [record.getMessage() for record in caplog.records] == [
        "task operation failed, not retrying: task=shop_web.1.t1 code=fake.image.missing error=No such image: img:missing"
    ]


def test_stopping_a_task_cancels_its_current_operation() -> None:
    async def main(host: FakeHost) -> None:
        for image in ("img:pulls-in-60s", "img:starts-in-60s"):
            async with working(a_host(), image) as bench:
                await asyncio.sleep(5)
                bench.set_desired(TaskState.SHUTDOWN)
                await asyncio.sleep(1)
                assert bench.state == TaskState.SHUTDOWN
                assert not any(container.running for container in bench.host.containers.values())

    scenario(main)


def test_stopped_task_is_shutdown_with_its_exit_code_and_keeps_its_container() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:stops-in-8s") as bench:
            await bench.reach(TaskState.RUNNING)
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
            assert bench.runner.status.exit_code == 143
            await asyncio.sleep(60)
            assert TaskId("t1") in host.containers

    scenario(main)


def test_task_deleted_by_the_manager_leaves_no_container_or_state_file() -> None:
    async def main(host: FakeHost) -> None:
        bench = RunnerHarness(host, a_spec(), TaskState.ASSIGNED, TaskState.RUNNING)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(bench.runner.run())
            await bench.reach(TaskState.RUNNING)
            bench.set_desired(TaskState.REMOVE)
            await until(lambda: not host.containers)
            assert bench.state == TaskState.SHUTDOWN
            assert not running.done()
            bench.runner.discard()
            await asyncio.wait_for(running, 10)
        assert host.states.load() == ()

    scenario(main)


def test_runner_ignores_an_assignment_with_a_lower_desired_state() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            bench.set_desired(TaskState.SHUTDOWN)
            bench.set_desired(TaskState.RUNNING)
            await bench.reach(TaskState.SHUTDOWN)
            assert bench.runner.assignment.desired == TaskState.SHUTDOWN

    scenario(main)


def test_agent_retries_creating_a_container_while_docker_is_unavailable() -> None:
    async def main(host: FakeHost) -> None:
        host.engine_up = False
        async with working(host) as bench:
            await asyncio.sleep(60)
            assert bench.state == TaskState.PREPARING
            assert bench.runner.status.error == "the Docker Engine is unavailable"
            assert len(bench.reports) == 3, "the same error is reported once"
            host.engine_up = True
            await bench.reach(TaskState.RUNNING)
            assert bench.runner.status.error == ""
            assert host.starts[TaskId("t1")] == 1

    scenario(main)


def test_runner_retries_stop_until_docker_is_available() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            host.engine_up = False
            bench.set_desired(TaskState.SHUTDOWN)
            await asyncio.sleep(60)
            assert bench.state == TaskState.RUNNING
            host.engine_up = True
            await bench.reach(TaskState.SHUTDOWN)

    scenario(main)


def test_task_status_says_that_it_is_waiting_for_secrets() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, secrets=(b"a", b"b")) as bench:
            await asyncio.sleep(60)
            assert bench.state == TaskState.ACCEPTED
            assert "2 configs or secrets" in bench.runner.status.message
            for content in (b"a", b"b"):
                bench.contents[blob_digest(content)] = content
                bench.runner.reconsider()
            await bench.reach(TaskState.RUNNING)

    scenario(main)


def test_full_disk_delays_a_tasks_start_until_its_state_can_be_saved() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, desired=TaskState.READY) as bench:
            await bench.reach(TaskState.READY)
            host.states.full = True
            bench.set_desired(TaskState.RUNNING)
            await asyncio.sleep(30)
            assert host.starts.total() == 0
            assert bench.state == TaskState.READY
            host.states.full = False
            await bench.reach(TaskState.RUNNING)
            assert host.starts[TaskId("t1")] == 1

    scenario(main)


def test_task_stopped_on_a_full_disk_is_not_restarted_after_an_agent_restart() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            host.states.full = True
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
        (kept,) = host.states.load()  # without it, a manager that missed the start would run the task again
        async with working(host, state=kept.status.state, desired=kept.assignment.desired) as bench:
            host.states.full = False
            await bench.reach(TaskState.FAILED)
        assert host.starts[TaskId("t1")] == 1

    scenario(main)


def test_task_stopped_on_a_full_disk_before_it_ran_leaves_no_state_file() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, desired=TaskState.READY) as bench:
            await bench.reach(TaskState.READY)
            host.states.full = True
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
        assert host.states.load() == ()

    scenario(main)


def test_restarted_agent_resumes_managing_a_running_task() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
        async with working(host, state=TaskState.RUNNING) as bench:
            await bench.runner.adopted.wait()
            await asyncio.sleep(60)
            assert bench.reports == []
            host.end(host.containers[TaskId("t1")], 9)
            await bench.reach(TaskState.FAILED)
        assert host.starts[TaskId("t1")] == 1

    scenario(main)


@pytest.mark.parametrize("is_interrupted", [True, False])
def test_only_an_interruption_while_the_agent_was_down_is_marked_as_found(monkeypatch, is_interrupted: bool) -> None:
    ended = exit_of(255, at=0, is_interrupted=is_interrupted)

    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
        monkeypatch.setattr("tests.support.simulator.executor._exit", lambda _container: ended)
        monkeypatch.setattr("stackd.agent.tasks.observer.TaskObserver.last_lines", lambda _self: asyncio.sleep(1, ()))
        host.end(host.containers[TaskId("t1")], 255)
        async with working(host, state=TaskState.RUNNING) as bench:
            await bench.runner.adopted.wait()
            bench.runner.reconsider()  # as when the leader's first message arrives while the log is being read
            await bench.reach(TaskState.FAILED)
            assert bench.runner.status.was_found_interrupted is is_interrupted

    scenario(main)


def test_exit_while_the_agent_was_down_is_reported_with_its_code() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:exits-5-after-10s") as bench:
            await bench.reach(TaskState.RUNNING)
        await asyncio.sleep(60)
        async with working(host, "img:exits-5-after-10s", state=TaskState.RUNNING) as bench:
            await bench.reach(TaskState.FAILED)
            assert bench.runner.status.exit_code == 5

    scenario(main)


def test_task_that_exited_in_state_starting_is_not_started_again() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, "img:exits-0-after-1s") as bench:
            await bench.reach(TaskState.RUNNING)
        await asyncio.sleep(5)
        async with working(host, "img:exits-0-after-1s", state=TaskState.STARTING) as bench:
            await bench.reach(TaskState.COMPLETE)
        assert host.starts[TaskId("t1")] == 1

    scenario(main)


def test_started_task_that_is_missing_from_the_host_is_marked_failed() -> None:
    async def main(host: FakeHost) -> None:
        for state in (TaskState.RUNNING, TaskState.STARTING):
            async with working(a_host(), state=state) as bench:
                await bench.reach(TaskState.FAILED)
                assert bench.runner.status.error == "the task no longer exists on the host"

    scenario(main)


def test_ready_task_that_is_missing_from_the_host_is_prepared_again() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host, state=TaskState.READY, secrets=(b"a",)) as bench:
            await asyncio.sleep(10)
            assert bench.state == TaskState.READY
            bench.contents[blob_digest(b"a")] = b"a"
            bench.runner.reconsider()
            await bench.reach(TaskState.RUNNING)

    scenario(main)


def test_new_desired_state_does_not_interrupt_looking_up_a_task_after_an_agent_restart() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
        host.end(host.containers[TaskId("t1")], 4)
        host.engine_up = False
        async with working(host, state=TaskState.RUNNING) as bench:
            await asyncio.sleep(10)
            bench.set_desired(TaskState.SHUTDOWN)
            await asyncio.sleep(10)
            host.engine_up = True
            await bench.reach(TaskState.FAILED)
            assert bench.runner.status.exit_code == 4

    scenario(main)


def raise_enospc(*_: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_runner_retries_when_the_executor_runs_out_of_disk_space(caplog: pytest.LogCaptureFixture) -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            vars(host)["create"] = raise_enospc
            await asyncio.sleep(30)
            assert bench.state == TaskState.PREPARING
            assert "No space left" in bench.runner.status.error
            del vars(host)["create"]
            await bench.reach(TaskState.RUNNING)

    scenario(main)
    assert "Traceback" not in caplog.text


def test_unexpected_executor_exception_rejects_the_task_without_crashing_the_agent() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            del host.containers  # simulates a bug in the executor
            await bench.reach(TaskState.REJECTED)
            assert "internal error" in bench.runner.status.error

    scenario(main)


def test_finished_task_keeps_its_error_while_docker_is_unavailable() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
            finished = bench.runner.status
            host.engine_up = False
            bench.set_desired(TaskState.REMOVE)
            await asyncio.sleep(60)
            assert bench.runner.status == finished

    scenario(main)


def test_task_that_is_stopped_for_a_host_shutdown_has_failed() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            await bench.reach(TaskState.RUNNING)
            bench.runner.stop_for_host()
            await bench.reach(TaskState.FAILED)
            assert bench.runner.status.error == "stopped because the host shut down"
            assert bench.runner.status.is_interrupted
            assert not bench.runner.status.was_found_interrupted

    scenario(main)


def test_task_does_not_start_during_a_host_shutdown() -> None:
    async def main(host: FakeHost) -> None:
        async with working(host) as bench:
            bench.runner.stop_for_host()
            await asyncio.sleep(60)
            assert bench.state < TaskState.STARTING
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)

    scenario(main)
