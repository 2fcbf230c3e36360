"""Restarts of stackd and dockerd: no task is started twice, and no exit is missed."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.docker.adoption.records import AdoptedContainer
from stackd.base.errors import Retry, StackdError, TaskFault
from tests.support.builders.docker import IMAGE, a_context, shell, wait_for_signal_handler
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.images.rootfs import busybox_archive

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]


async def wait_for_docker(executor: DockerExecutor, answers: bool = True) -> None:
    async with asyncio.timeout(20):
        while (await executor.check_health() is None) is not answers:
            await asyncio.sleep(0.02)


def test_restarted_daemon_adopts_a_running_container_and_sees_its_exit(bench: DockerHarness, run: Run) -> None:
    context = a_context()

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            handle = await task.start()
            await wait_for_signal_handler(task)
        async with bench.executor() as executor:
            assert await executor.known_tasks() == (context.id,)
            task = executor.controller(context)
            found = await task.adopt()
            assert found is not None
            assert (found.running, found.handle, found.exit) == (True, handle, None)
            waiting = asyncio.ensure_future(task.wait())
            await asyncio.to_thread(bench.dockerd.docker, "kill", "--signal", "TERM", handle.container_id)
            ended = await waiting
            assert (ended.code, ended.error, ended.is_interrupted) == (0, "stopped by Docker Engine or the host", True)

    run(scenario)


def test_restarted_daemon_finds_and_starts_a_container_that_was_created_but_not_started(bench: DockerHarness, run: Run) -> None:
    context = a_context()

    async def scenario() -> None:
        async with bench.task(context) as task:
            prepared = await task.prepare()
        async with bench.task(context) as task:
            found = await task.adopt()
            assert found is not None
            assert (found.running, found.exit, found.handle.pid) == (False, None, 0)
            assert (await task.start()).container_id == prepared.container_id

    run(scenario)


def test_container_exit_while_the_daemon_was_down_is_reported_with_its_code(bench: DockerHarness, run: Run) -> None:
    context = a_context(shell("trap 'exit 4' TERM; sleep 1000000 & wait"))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            handle = await task.start()
            await wait_for_signal_handler(task)
        await asyncio.to_thread(bench.dockerd.docker, "stop", handle.container_id)
        async with bench.task(context) as task:
            found = await task.adopt()
            assert found is not None
            assert found.exit is not None
            assert (found.exit.code, found.exit.error) == (4, "task: non-zero exit (4): stopped by Docker Engine or the host")
            assert await task.wait() == found.exit

    run(scenario)


def test_exited_container_is_not_started_a_second_time(bench: DockerHarness, run: Run) -> None:
    context = a_context(shell("echo once"))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.start()
            await task.wait()
        async with bench.task(context) as task:
            await task.start()
            assert (await task.wait()).code == 0
            lines = [line.line async for block in task.logs(follow=False, tail=-1, since=0) for line in block]  # type: ignore[arg-type]
            assert lines == [b"once"]

    run(scenario)


def test_two_daemons_on_one_docker_engine_ignore_each_others_containers(
    dockerd: PrivateDockerd, tmp_path: Path, run: Run
) -> None:
    context = a_context()

    async def scenario() -> None:
        ours, theirs = (DockerExecutor(dockerd.url, tmp_path / name) for name in ("ours", "theirs"))
        await asyncio.gather(ours.start(), theirs.start())
        try:
            await ours.controller(context).prepare()
            assert await theirs.known_tasks() == ()
            assert await theirs.controller(context).adopt() is None
            with pytest.raises(TaskFault, match="already in use"):
                await theirs.controller(context).prepare()
        finally:
            await ours.controller(context).remove()
            await ours.close()
            await theirs.close()

    run(scenario)


def test_docker_executor_rejects_an_invalid_docker_host_address(tmp_path: Path) -> None:
    with pytest.raises(StackdError) as raised:
        DockerExecutor("gopher://nowhere", tmp_path / "docker")
    assert raised.value.code == "agent.docker.host"


def test_docker_executor_raises_a_retryable_fault_when_dockerd_is_down(tmp_path: Path, run: Run) -> None:
    async def scenario() -> None:
        executor = DockerExecutor(f"unix://{tmp_path}/none.sock", tmp_path / "docker")
        await executor.start()
        try:
            assert (await executor.check_health()).unattended
            assert (await executor.describe()).executors == ("docker", "container")
            with pytest.raises(TaskFault, match="Docker Engine is unavailable") as raised:
                await executor.controller(a_context()).prepare()
            assert raised.value.retry is Retry.LATER
        finally:
            await executor.close()

    run(scenario)


@pytest.fixture
def mortal() -> Iterator[PrivateDockerd]:
    """Start a dockerd that the test may kill."""
    with private_dockerd() as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


def test_docker_executor_starts_even_if_dockerd_hangs(mortal: PrivateDockerd, tmp_path: Path, run: Run) -> None:
    async def scenario() -> None:
        executor = DockerExecutor(mortal.url, tmp_path / "docker")
        mortal.signal(signal.SIGSTOP)
        try:
            async with asyncio.timeout(10):
                await executor.start()
                assert (await executor.check_health()).unattended
        finally:
            mortal.signal(signal.SIGCONT)
        await wait_for_docker(executor)
        await executor.close()

    run(scenario)


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_waiting_for_a_container_to_exit_survives_a_dockerd_restart(
    mortal: PrivateDockerd, tmp_path: Path, run: Run, how: str
) -> None:
    async def scenario() -> None:
        executor = DockerExecutor(mortal.url, tmp_path / "docker")
        await executor.start()
        try:
            running, prepared = executor.controller(a_context()), executor.controller(a_context())
            await asyncio.gather(running.prepare(), prepared.prepare())
            await running.start()
            waiting = asyncio.ensure_future(running.wait())
            await asyncio.to_thread(getattr(mortal, how))
            await wait_for_docker(executor, False)
            with pytest.raises(TaskFault) as raised:
                await prepared.start()
            assert raised.value.retry is Retry.LATER
            if how == "kill":  # on SIGTERM, dockerd stops its containers first and reports their exits
                assert not waiting.done()
            await asyncio.to_thread(mortal.start)
            ended = await waiting
            assert ended.error, "the task did not finish by itself, whatever its exit code"
            await wait_for_docker(executor)
            assert mortal.inspect((await running.prepare()).container_id)["State"]["ExitCode"] == ended.code
            await prepared.start()
            assert await prepared.pid() > 0
        finally:
            await executor.close()

    run(scenario)


def test_container_that_is_handed_back_to_docker_is_not_kept_stopped(bench: DockerHarness, run: Run) -> None:
    context = a_context()

    async def scenario() -> None:
        async with bench.executor() as executor:
            task = executor.controller(context)
            await task.prepare()
            handle = await task.start()
            record = AdoptedContainer(
                task=context.id, stack="", container=handle.container_id, name="", restart={}, released=True
            )
            executor.adoption.store.record_adopted("web.1", record)
            await task.stop()
            await task.keep_stopped(is_replaced=lambda: True)
            assert await task.pid() == handle.pid

    run(scenario)
