"""The evidence that a task runner reports about a live task, in virtual time."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from stackd.agent.executor.base import Startup
from stackd.agent.tasks.observer import REPORT_BURST
from stackd.base.errors import TaskFault
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Port, TaskSpec
from tests.support.builders.task_runner import scenario, working
from tests.support.simulator.executor import FakeController

NEVER_HEALTHY = "img:starts-in-9999s"
PUBLISHED = TaskSpec(container=ContainerSpec(image="img:v1"), ports=(Port(target=80, published=8080),))


@pytest.fixture
def check_prints(monkeypatch):
    def install(output):
        async def startup(self):
            return Startup(7, output())

        monkeypatch.setattr(FakeController, "startup", startup)

    return install


@pytest.mark.parametrize(("end", "kept"), [(TaskState.SHUTDOWN, ("404", ("started",))), (TaskState.RUNNING, ("", ()))])
def test_failing_check_is_reported_once_and_kept_unless_the_task_becomes_healthy(check_prints, end, kept):
    async def main(host):
        check_prints(lambda: "404")
        async with working(host, "img:starts-in-40s") as bench:
            await asyncio.sleep(4)
            assert (bench.reports[-1].failed_check, bench.reports[-1].pid) == ("404", 7)
            await asyncio.sleep(30)
            assert sum(bool(one.failed_check) for one in bench.reports) == 1
            bench.set_desired(end)
            await asyncio.sleep(30)
            assert (bench.state, bench.reports[-1].failed_check, bench.reports[-1].last_lines) == (end, *kept)

    scenario(main)


def test_check_that_never_prints_the_same_is_reported_about_once_a_minute(check_prints):
    async def main(host):
        check_prints(itertools.cycle("abcdefg").__next__)
        async with working(host, NEVER_HEALTHY) as bench:
            await asyncio.sleep(3600)
            assert 60 <= sum(bool(one.failed_check) for one in bench.reports) <= 60 + REPORT_BURST

    scenario(main)


def test_changing_numbers_do_not_delay_a_new_finding(check_prints):
    async def main(host):
        check_prints((f"refused after {n} ms" for n in itertools.count()).__next__)
        async with working(host, NEVER_HEALTHY) as bench:
            await asyncio.sleep(130)
            check_prints(lambda: "Not Found")
            await asyncio.sleep(3)
            assert bench.reports[-1].failed_check == "Not Found"

    scenario(main)


def test_observation_continues_after_the_runtime_was_unavailable(check_prints):
    def unavailable():
        raise TaskFault("agent.docker.inspect", "no answer")

    async def main(host):
        check_prints(unavailable)
        async with working(host, NEVER_HEALTHY) as bench:
            await asyncio.sleep(10)
            check_prints(lambda: "Not Found")
            await asyncio.sleep(3)
            assert (bench.state, bench.reports[-1].failed_check) == (TaskState.STARTING, "Not Found")

    scenario(main)


def test_sockets_are_reported_only_when_they_change_and_kept_for_the_successor(monkeypatch):
    sockets = []
    monkeypatch.setattr(FakeController, "listeners", lambda self, pid: tuple(sockets))

    async def main(host):
        async with working(host, spec=PUBLISHED) as bench:
            await asyncio.sleep(35)
            sockets.append(ListeningSocket(port=80, address="0.0.0.0"))
            await asyncio.sleep(5)
            assert bench.reports[-1].listeners == tuple(sockets)
            await asyncio.sleep(3600)
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
            assert [one.listeners for one in bench.reports if one.listeners is not None] == [(), tuple(sockets), tuple(sockets)]

    scenario(main)


@pytest.mark.parametrize(
    ("desired", "running", "ended"), [(TaskState.COMPLETE, ("started",), ()), (TaskState.RUNNING, (), ("started",))]
)
def test_log_is_reported_for_a_job_that_keeps_running_and_a_replica_that_exits(desired, running, ended):
    async def main(host):
        async with working(host, "img:exits-0-after-20s", desired=desired) as bench:
            await asyncio.sleep(6)
            assert bench.reports[-1].last_lines == running
            await asyncio.sleep(20)
            assert (bench.state, bench.reports[-1].last_lines) == (TaskState.COMPLETE, ended)

    scenario(main)


def test_a_socket_that_was_opened_just_before_the_stop_is_reported(monkeypatch):
    sockets = []
    monkeypatch.setattr(FakeController, "listeners", lambda self, pid: tuple(sockets))

    async def main(host):
        async with working(host, spec=PUBLISHED) as bench:
            await asyncio.sleep(300)
            sockets.append(ListeningSocket(port=80, address="0.0.0.0"))
            bench.set_desired(TaskState.SHUTDOWN)
            await bench.reach(TaskState.SHUTDOWN)
            assert bench.reports[-1].listeners == tuple(sockets)

    scenario(main)
