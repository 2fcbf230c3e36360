"""The start of a task that must listen before it is ready, in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from stackd.agent.tasks.listener_wait import RESTART_SECONDS
from stackd.base.time import SECOND
from stackd.engine.state.routes.listening import AwaitedPorts
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, Healthcheck, TaskSpec
from tests.support.builders.task_runner import scenario, working
from tests.support.simulator.executor import FakeController
from tests.support.simulator.host import ImageBehaviour

WEB = AwaitedPorts(ports=(80,))


def on(port, address="0.0.0.0"):
    return (ListeningSocket(port=port, address=address),)


@asynccontextmanager
async def starting(host, awaited, spec=None, **behaviour):
    host.behaviour_of = lambda _: ImageBehaviour(**behaviour)
    async with working(host, spec=spec) as bench:
        bench.runner.assign(replace(bench.assignment, awaited=awaited))
        yield bench


@pytest.mark.parametrize(("seconds", "delay"), [(1, 0.03), (20, 0.25)])
def test_a_task_runs_right_after_it_has_begun_to_listen(seconds, delay):
    async def main(host):
        async with starting(host, WEB, sockets=on(80), listen_seconds=seconds) as bench:
            await asyncio.sleep(0.9)
            await asyncio.sleep(host.containers[bench.assignment.id].listens_at - asyncio.get_running_loop().time() - 0.001)
            assert not bench.runner.status.is_running_or_serves_early
            await asyncio.sleep(delay)
            assert (bench.state, bench.runner.status.missing_ports) == (TaskState.RUNNING, ())

    scenario(main)


@pytest.mark.parametrize(
    ("sockets", "cause"),
    [
        (on(80, "127.0.0.1") + on(9), "it listens on 127.0.0.1:80, but not on 0.0.0.0:80"),
        (on(3000, "::"), "it listens on [::]:3000, but not on 0.0.0.0:80"),
        ((), "it does not listen on 0.0.0.0:80"),
    ],
)
def test_an_unreachable_task_reports_the_cause_within_seconds_and_then_stays_quiet(sockets, cause):
    async def main(host):
        async with starting(host, WEB, sockets=sockets) as bench:
            await asyncio.sleep(7)
            assert (bench.reports[-1].message, bench.reports[-1].last_lines) == (cause, ("started",))
            sent = len(bench.reports)
            await asyncio.sleep(600)
            assert (len(bench.reports), bench.runner.status.is_running_or_serves_early) == (sent, False)

    scenario(main)


def test_the_only_task_serves_a_part_of_its_ports_and_runs_once_the_other_is_given_up():
    async def main(host):
        async with starting(host, AwaitedPorts(ports=(22, 80), is_alone=True), sockets=on(80)) as bench:
            await asyncio.sleep(100)
            status = bench.runner.status
            assert (status.state, status.is_running_or_serves_early, status.missing_ports) == (TaskState.STARTING, True, (22,))
            bench.runner.assign(replace(bench.assignment, awaited=WEB))
            await asyncio.sleep(2)
            assert bench.state is TaskState.RUNNING

    scenario(main)


CHECKED = TaskSpec(container=ContainerSpec(image="img:v1", healthcheck=Healthcheck(test=("CMD", "true"))))


@pytest.mark.parametrize(
    ("awaited", "options", "seconds", "state"),
    [
        pytest.param(WEB, {"sockets": (), "exits_after": 1, "exit_code": 1}, 2, TaskState.FAILED, id="crash"),
        pytest.param(
            replace(WEB, loading_ns=3 * SECOND),
            {"sockets": on(80), "exits_after": 2, "exit_code": 1},
            3,
            TaskState.FAILED,
            id="crash while loading",
        ),
        pytest.param(WEB, {"sockets": None}, 7, TaskState.RUNNING, id="unknown sockets"),
        pytest.param(WEB, {"sockets": (), "spec": CHECKED}, 1, TaskState.RUNNING, id="healthy standby"),
        pytest.param(
            replace(WEB, moved=(80,), loading_ns=3 * SECOND),
            {"sockets": on(80), "spec": CHECKED},
            1,
            TaskState.RUNNING,
            id="healthy on a moved port",
        ),
        pytest.param(replace(WEB, is_restart=True), {"sockets": ()}, RESTART_SECONDS + 2, TaskState.RUNNING, id="restart"),
    ],
)
def test_other_ends_of_the_wait(awaited, options, seconds, state):
    async def main(host):
        async with starting(host, awaited, **options) as bench:
            await asyncio.sleep(seconds)
            assert bench.states()[-2:] == [TaskState.STARTING, state]

    scenario(main)


@pytest.mark.parametrize("closed", [(), None], ids=["shutting down", "exit not yet reported"])
def test_a_task_that_closes_its_port_while_loading_is_never_ready_before_its_exit(monkeypatch, closed):
    async def main(host):
        async with starting(host, replace(WEB, loading_ns=3 * SECOND), sockets=on(80), exits_after=5, exit_code=3) as bench:
            await asyncio.sleep(2)
            monkeypatch.setattr(FakeController, "listeners", lambda *_: closed)
            await asyncio.sleep(5)
            assert bench.states()[-2:] == [TaskState.STARTING, TaskState.FAILED]

    scenario(main)


@pytest.mark.parametrize(("later", "seconds"), [(on(80), 0.1), ((), 5)], ids=["opens it again", "stays closed"])
def test_a_live_task_that_closes_its_port_while_loading_is_only_delayed(monkeypatch, later, seconds):
    async def main(host):
        async with starting(host, replace(WEB, loading_ns=3 * SECOND), sockets=on(80)) as bench:
            await asyncio.sleep(2)
            monkeypatch.setattr(FakeController, "listeners", lambda *_: ())
            await asyncio.sleep(2)
            assert bench.state is TaskState.STARTING
            monkeypatch.setattr(FakeController, "listeners", lambda *_: later)
            await asyncio.sleep(seconds)
            assert bench.state is TaskState.RUNNING

    scenario(main)


@pytest.mark.parametrize(("awaited", "sockets"), [(WEB, on(80, "127.0.0.1")), (replace(WEB, moved=(80,)), on(8000))])
def test_a_health_check_excuses_neither_a_loopback_address_nor_a_mistyped_port(awaited, sockets):
    async def main(host):
        async with starting(host, awaited, CHECKED, sockets=sockets) as bench:
            await asyncio.sleep(7)
            assert (bench.runner.status.is_running_or_serves_early, bench.runner.status.missing_ports) == (False, (80,))

    scenario(main)


PUBLISHED = AwaitedPorts(ports=(80, 9229), secondary=(80, 9229))
ROUTED = AwaitedPorts(ports=(80, 9229), secondary=(9229,))
DEBUGGED = AwaitedPorts(ports=(80,), secondary=(80,), guessed=(9229,))
GUESSED = AwaitedPorts(ports=(), guessed=(9229,))


@pytest.mark.parametrize(
    ("awaited", "sockets", "runs_after"),
    [
        (PUBLISHED, on(80), 30),
        (PUBLISHED, on(80) + on(9229, "127.0.0.1"), 30),
        (replace(PUBLISHED, is_alone=True), on(80), 30),
        (ROUTED, on(80), 30),
        (DEBUGGED, on(80), 30),
        (DEBUGGED, on(9229), 30),
        (GUESSED, (), 10),
    ],
)
def test_a_secondary_port_delays_a_task_for_ten_seconds_after_it_is_reachable(awaited, sockets, runs_after):
    async def main(host):
        async with starting(host, awaited, sockets=sockets, listen_seconds=20) as bench:
            await asyncio.sleep(runs_after - 1)
            assert bench.state is TaskState.STARTING
            await asyncio.sleep(3)
            assert (bench.state, bench.runner.status.missing_ports) == (TaskState.RUNNING, ())

    scenario(main)


@pytest.mark.parametrize(
    ("awaited", "sockets"),
    [
        (PUBLISHED, ()),
        (PUBLISHED, on(3000)),
        (ROUTED, on(9229)),
        (DEBUGGED, on(80, "127.0.0.1") + on(9229)),
        (GUESSED, on(9229, "127.0.0.1")),
    ],
)
def test_an_unreachable_task_keeps_waiting_although_it_has_secondary_ports(awaited, sockets):
    async def main(host):
        async with starting(host, awaited, sockets=sockets) as bench:
            await asyncio.sleep(100)
            assert bench.state is TaskState.STARTING

    scenario(main)
