"""Prestarted containers: their program doesn't run before their turn, and unused ones are removed."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import msgspec
import pytest

from stackd.agent.executor.base import Controller, TaskContext, TaskExitedError
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.base.time import MILLISECOND, MINUTE, Instant
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Healthcheck
from tests.integration.docker.container_networks_support import with_overlay
from tests.support.builders.docker import a_context, shell

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker", "net")

Run = Callable[..., None]

BEGIN = shell("trap 'exit 3' TERM; echo begun; sleep 1000000 & wait")


def desired_ready(context: TaskContext) -> TaskContext:
    """Return the task with the desired state READY, as when its predecessor is still running."""
    return replace(context, assignment=msgspec.structs.replace(context.assignment, desired=TaskState.READY))


async def read_lines(task: Controller) -> list[bytes]:
    return [line.line async for block in task.logs(follow=False, tail=-1, since=Instant(0)) for line in block]


async def wait_for_output(task: Controller) -> None:
    while await read_lines(task) != [b"begun"]:
        await asyncio.sleep(0.02)


def test_container_started_early_runs_its_program_only_when_its_task_is_started(bench: DockerHarness, run: Run) -> None:
    context = desired_ready(a_context(BEGIN))

    def state() -> dict[str, object]:
        return bench.dockerd.inspect(bench.containers()[0])["State"]  # type: ignore[no-any-return]

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.prestart()
            assert state()["Running"]
        async with bench.task(context) as task:  # a restarted daemon
            found = await task.adopt()
            assert found is not None
            assert (found.running, found.exit, await read_lines(task)) == (False, None, [])
            since = state()["StartedAt"]
            await task.start()
            await wait_for_output(task)
            assert state()["StartedAt"] == since
            stopped = await task.stop()
            assert stopped is not None
            assert stopped.code == 3
            await task.remove()

    run(scenario)


def test_container_started_early_with_its_program_blocked_leaves_nothing_behind_when_it_ends(
    bench: DockerHarness, run: Run
) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            unneeded, killed, hurried, probed = (
                executor.controller(desired_ready(a_context(BEGIN, healthcheck=check)))
                for check in (None, None, None, Healthcheck(test=("CMD", "true")))
            )
            for task in (unneeded, killed, hurried, probed):
                await task.prepare()
            await asyncio.gather(unneeded.prestart(), killed.prestart(), probed.prestart())
            assert await unneeded.pid()
            assert not await probed.pid()
            assert await unneeded.stop() is None
            assert not await unneeded.pid()

            found = await killed.adopt()
            assert found is not None
            await asyncio.to_thread(bench.dockerd.docker, "kill", found.handle.container_id)
            assert (await killed.wait()).code == 137
            await killed.start()
            await wait_for_output(killed)

            waiting = asyncio.ensure_future(hurried.prestart())
            await asyncio.sleep(0.01)
            waiting.cancel()
            await hurried.start()
            await wait_for_output(hurried)
            ended = asyncio.ensure_future(hurried.wait())
            stopped = await hurried.stop()
            assert stopped is not None
            assert (stopped.code, (await ended).code) == (3, 3)
            for task in (unneeded, killed, hurried, probed):
                await task.remove()
            assert bench.containers() == []
            assert await executor.known_tasks() == ()

    run(scenario)


def with_check(test: str) -> TaskContext:
    check = Healthcheck(test=("CMD-SHELL", test), interval_ns=200 * MILLISECOND, start_period_ns=MINUTE)
    program = shell("echo begun; ip -o address | grep -q 10.9.0.2 && touch /ready; exec sleep 1000000")
    return desired_ready(with_overlay(a_context(program, healthcheck=check), {"front": "10.9.0.2"}))


@pytest.mark.parametrize("event", ["its turn comes", "its turn is late", "the daemon restarts", "its check passes"])
def test_container_with_a_health_check_is_started_anew_unless_it_has_waited_only_briefly(
    bench: DockerHarness, run: Run, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    monkeypatch.setattr("stackd.agent.executor.docker.controller.BRIEF_WAIT_SECONDS", 1 if event == "its turn is late" else 60)
    context = with_check("true" if event == "its check passes" else "test -e /ready")

    def state() -> dict[str, Any]:
        return bench.dockerd.inspect(bench.containers()[0])["State"]  # type: ignore[no-any-return]

    async def prestart(task: Controller) -> str:
        """Let the task wait until the event, and return the time of its container's start."""
        await task.prepare()
        await task.prestart()
        assert not await task.pid()
        waiting = asyncio.ensure_future(task.prestart(starts_soon=True))
        while not (waiting.done() or await task.pid()):
            await asyncio.sleep(0.02)
        if event == "its turn is late":
            await waiting
            assert not await task.pid()
        while event == "its check passes" and len(state()["Health"]["Log"]) < 2:
            await asyncio.sleep(0.1)
        waiting.cancel()
        await asyncio.wait([waiting])
        assert await read_lines(task) == []
        return str(state()["StartedAt"])

    async def scenario() -> None:
        async with contextlib.AsyncExitStack() as daemon:
            task = await daemon.enter_async_context(bench.task(context))
            since = await prestart(task)
            if event == "the daemon restarts":
                while not state()["Health"]["Log"]:
                    await asyncio.sleep(0.1)
                await daemon.aclose()
                task = await daemon.enter_async_context(bench.task(context))
                await task.adopt()
            await task.start()
            await wait_for_output(task)
            assert state()["Health"]["Status"] == "healthy"
            assert (state()["StartedAt"] == since) is (event == "its turn comes")
            await task.remove()

    run(scenario)


@pytest.mark.parametrize("passes", [True, False])
def test_program_gets_back_the_time_for_which_its_container_has_waited(
    bench: DockerHarness, run: Run, monkeypatch: pytest.MonkeyPatch, passes: bool
) -> None:
    monkeypatch.setattr("stackd.agent.executor.docker.prestart.PATIENT_CHECK_SECONDS", 0)
    monkeypatch.setattr("stackd.agent.executor.docker.waiter.BRIEF_WAIT_SECONDS", 60 if passes else 0.3)
    check = Healthcheck(test=("CMD-SHELL", "test -e /ready"), interval_ns=300 * MILLISECOND, retries=2)
    context = desired_ready(with_overlay(a_context(BEGIN, healthcheck=check), {"front": "10.9.0.2"}))

    async def scenario() -> None:
        async with bench.task(context) as task:
            container = (await task.prepare()).container_id
            waiting = asyncio.ensure_future(task.prestart(starts_soon=True))
            while not (waiting.done() or await task.pid()):
                await asyncio.sleep(0.02)
            waiting.cancel()
            starting = asyncio.ensure_future(task.start())
            if passes:
                await wait_for_output(task)
                while not starting.done() and bench.dockerd.inspect(container)["State"]["Health"]["FailingStreak"] < 4:
                    await asyncio.sleep(0.3)
                await asyncio.to_thread(bench.dockerd.docker, "exec", container, "touch", "/ready")
                await starting
            else:
                with pytest.raises(TaskExitedError) as failure:
                    await starting
                assert "unhealthy" in failure.value.exit.error
            await task.remove()

    run(scenario)


def test_container_is_not_inspected_while_docker_starts_it(bench: DockerHarness, run: Run) -> None:
    """Docker would answer only after the start, and ten such calls would hold up those of all other tasks."""

    async def scenario() -> None:
        async with bench.task(a_context(BEGIN)) as task:
            await task.prepare()
            slow_start: Future[None] = Future()
            with patch.object(DockerEngine, "start", return_value=slow_start) as start:
                starting = asyncio.ensure_future(task.start())
                while not start.called:
                    await asyncio.sleep(0.01)
            with patch.object(DockerEngine, "inspect", side_effect=AssertionError("it was inspected")):
                assert await task.startup() is None
            starting.cancel()
            await asyncio.wait([starting])
            await task.remove()

    run(scenario)
