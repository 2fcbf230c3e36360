"""The checks that stackd runs in Docker's place while a container starts."""

from __future__ import annotations

import asyncio

import pytest

from stackd.base.time import MILLISECOND, MINUTE, SECOND
from stackd.spec.stack import Healthcheck, Port
from tests.support.builders.docker import a_context
from tests.support.hosts.node import free_port

pytestmark = pytest.mark.needs("root", "docker", "net")


def checked(test, interval_ns=10 * MINUTE, start_period_ns=MINUTE, **task):
    timing = {"interval_ns": interval_ns, "start_period_ns": start_period_ns, "start_interval_ns": 200 * MILLISECOND}
    return a_context(healthcheck=Healthcheck(test=("CMD-SHELL", test), **timing), task=task)


@pytest.mark.parametrize("start_period_ns", [SECOND // 2, MINUTE])
def test_program_that_never_opens_its_port_is_checked_all_the_same(bench, run, start_period_ns):
    context = checked("true", start_period_ns=start_period_ns, ports=(Port(target=80, published=free_port()),))

    async def scenario():
        async with bench.task(context) as task:
            await task.prepare()
            assert (await task.start()).pid
            await task.remove()

    run(scenario)


def test_failure_of_dockers_check_is_outdated_by_a_later_success_of_stackds(bench, run):
    async def scenario():
        async with bench.task(checked("test -e /ready", interval_ns=2 * SECOND)) as task:
            container = (await task.prepare()).container_id
            starting = asyncio.ensure_future(task.start())
            while (found := await task.startup()) is None or not found.failed_check:
                await asyncio.sleep(0.1)
            await asyncio.to_thread(bench.dockerd.docker, "exec", container, "touch", "/ready")
            await starting
            found = await task.startup()
            assert found is None or not found.failed_check
            await task.remove()

    run(scenario)


def test_container_whose_quick_checks_were_left_to_docker_is_adopted_and_checked(bench, run, monkeypatch):
    """The previous release creates such containers."""
    context = checked("true")

    async def scenario():
        with monkeypatch.context() as patch:
            pace = "stackd.agent.executor.docker.engine.container_config._engine_start_interval"
            patch.setattr(pace, lambda check, _labels: check.start_interval_ns)
            async with bench.task(context) as task:
                container = (await task.prepare()).container_id
        await asyncio.to_thread(bench.dockerd.docker, "start", container)
        async with bench.task(context) as task:
            assert (await task.adopt()).running
            assert (await task.start()).container_id == container
            assert bench.containers() == [container]
            await task.remove()

    run(scenario)
