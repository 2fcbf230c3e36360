"""Tests of the calls that start and follow a run of a job."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.runs import FOLLOW_RUN, START_RUN, RunRequest
from stackd.api.control.service import UPDATE, UpdateRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, ReportTasks
from stackd.engine.state.task_state import TaskState
from stackd.manager.deploy.environments import as_preview
from stackd.spec.stack import StackSpec
from stackd.spec.stack.run import RunSettings
from tests.support.builders.live_manager import ANN, NODE, LiveManager, a_log_line
from tests.support.builders.spec import load, service_file
from tests.support.simulator.loop import run


def a_stack(when: str) -> StackSpec:
    return load(service_file(f"deploy: {{mode: replicated-job}}\nx-stackd: {{run: {when}}}"), name="shop").spec


async def follow_failing_run(when: str, seen_ns: int = 0) -> tuple[bytes, int | None, str]:
    """Run a job that writes two lines and exits with 3, and return its output, exit code and error."""
    async with LiveManager().running() as live:
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await live.apply(a_stack(when))
        if when == "by-hand":
            await live.calls.call(START_RUN, RunRequest(name="shop_web"), ANN)
        await asyncio.sleep(5)
        (status,) = live.view.statuses.values()
        live.logs.lines[status.id] = [a_log_line(1, b"one"), a_log_line(2, b"two", "stderr")]
        failed = replace(status, state=TaskState.FAILED, exit_code=3, error="exit 3")
        await live.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        request = RunRequest(name="shop_web", seen_ns=((status.id, seen_ns),) if seen_ns else ())
        outputs = [output async for output in live.calls.stream(FOLLOW_RUN, request, ANN)]
    return b"".join(output.data for output in outputs), outputs[-1].exit_code, outputs[-1].error


@pytest.mark.parametrize(("seen_ns", "output"), [(0, b"one\ntwo\n"), (1, b"two\n")])
def test_following_a_finished_job_run_starts_at_the_first_unseen_output_line(seen_ns: int, output: bytes) -> None:
    assert run(follow_failing_run("by-hand", seen_ns)) == (output, 3, "exit 3")


def test_job_that_is_retried_without_limit_is_followed_until_its_first_failure() -> None:
    assert run(follow_failing_run("on-change")) == (b"one\ntwo\n", 3, "exit 3; the job is retried until it completes")


def test_preview_environment_disables_the_schedule_of_a_job() -> None:
    (job,) = as_preview(a_stack("{schedule: '@daily'}"), "1").services
    assert job.settings.run == RunSettings()


def test_successive_updates_of_a_running_job_are_all_kept() -> None:
    async def update_twice() -> tuple[str, tuple[str, ...]]:
        async with LiveManager().running() as live:
            await live.submit(RaiseLevel(level=FEATURE_LEVEL))
            await live.apply(a_stack("by-hand"))
            await live.calls.call(START_RUN, RunRequest(name="shop_web"), ANN)
            await live.calls.call(UPDATE, UpdateRequest(name="shop_web", image="next", as_written=True), ANN)
            await live.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("A=1",)), ANN)
            container = live.view.specs[live.view.service_named("shop_web").submitted.spec].spec.container
            return container.image, container.env

    assert run(update_twice()) == ("next", ("A=1",))
