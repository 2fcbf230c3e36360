"""A longer `stop_grace_period` reaches the old tasks, but isn't spent on one that ignores its signal while its site is down."""

import asyncio
import json

import pytest

from tests.explore.search import replay
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.executor import FakeController
from tests.support.simulator.loop import run

OLD = "web:works-in-100s"
KILLED_CODE = 137
ROUTED = {"x-stackd": {"route": "shop.example.com:8000"}}
LONGER = {"stop_grace_period": "5m"}


def stack(image, *, order="stop-first", replicas=1, **keys):
    web = {"image": image, "deploy": {"replicas": replicas, "update_config": {"order": order}}, **keys}
    return json.dumps({"services": {"web": web}})


def play(story, **keys):
    async def main():
        async with ProgramCluster({"web": Program(ports=(8000,))}, nodes=1).running() as cluster:
            assert (await cluster.run_on_file("apply", stack(OLD, **keys))).exit_code == 0
            await story(cluster, cluster.processes())

    run(main())


@pytest.mark.parametrize(
    ("keys", "advice"), [({}, "set `init: true`"), ({"init": True}, "already have a longer period")], ids=["alone", "with init"]
)
def test_the_only_task_of_a_route_is_killed_after_its_own_period_if_it_still_listens(keys, advice):
    async def story(cluster, old):
        text = stack("web:2", **ROUTED, **LONGER, **keys)
        plan = await cluster.run_on_file("plan", text)
        assert "up to 5m0s (stop_grace_period), but only 10s if it ignores its stop signal" in plan.output
        began = cluster.now()
        released = await cluster.run_on_file("apply", text)
        (new,) = cluster.processes()
        assert (released.exit_code, old[0].container.exit_code) == (0, KILLED_CODE)
        assert 10 < new.started_at - began < 15
        assert advice in released.output

    play(story, **ROUTED)


@pytest.mark.parametrize("ports", [(), (9100,)], ids=["all ports", "all but its metrics"])
def test_a_task_that_closes_the_port_of_its_route_keeps_the_longer_period(ports):
    async def story(cluster, old):
        asyncio.get_running_loop().call_later(8, setattr, old[0], "program", Program(ports=ports))
        await cluster.run_on_file("apply", stack("web:2", **ROUTED, **LONGER))
        assert old[0].container.exit_code == 0

    play(story, **ROUTED)


@pytest.mark.parametrize(("has_handler", "keys"), [(True, {}), (False, {"init": True})], ids=["handler", "behind init"])
def test_a_server_that_finishes_its_work_with_the_port_open_keeps_the_longer_period(monkeypatch, has_handler, keys):
    monkeypatch.setattr(FakeController, "handles_stop_signal", lambda _task, _pid: has_handler)

    async def story(cluster, old):
        await cluster.run_on_file("apply", stack("web:2", **ROUTED, **LONGER, **keys))
        assert old[0].container.exit_code == 0

    play(story, **ROUTED, **keys)


@pytest.mark.parametrize(
    "keys", [{}, ROUTED | {"order": "start-first"}, ROUTED | {"replicas": 2}], ids=["no route", "start-first", "two replicas"]
)
def test_a_task_that_keeps_no_site_down_has_the_longer_period_although_it_listens(keys):
    async def story(cluster, old):
        text = stack("web:2", **keys, **LONGER)
        assert "up to 5m0s (stop_grace_period)\n" in (await cluster.run_on_file("plan", text)).output
        await cluster.run_on_file("apply", text, "--timeout", "10m")
        assert {process.container.exit_code for process in old} == {0}

    play(story, **keys)


def test_the_longer_period_ends_when_the_other_replica_is_lost_too():
    async def story(cluster, old):
        await cluster.run_on_file("apply", stack("web:2", replicas=2, **ROUTED, **LONGER), "--detach")
        await asyncio.sleep(30)
        view = cluster.simulated.view
        stopping, serving = sorted(old, key=lambda process: -view.tasks[process.container.task_id].desired)
        assert stopping.container.running
        serving.host.end(serving.container, 1)
        await asyncio.sleep(2)
        assert stopping.container.exit_code == KILLED_CODE

    play(story, replicas=2, **ROUTED)


@pytest.mark.parametrize(("keys", "advice"), [({}, "`init: true`"), ({"init": True}, "`stop_grace_period: 1m`")])
def test_the_notice_of_a_kill_leads_with_init_unless_the_service_has_it(keys, advice):
    async def story(cluster, _old):
        assert "stops  " not in (await cluster.run_on_file("plan", stack("web:2", **keys))).output
        await cluster.run_on_file("apply", stack("web:2", **keys))
        (notice,) = await cluster.problems()
        assert advice in notice["next"]

    play(story, **keys)


def test_the_guarantees_hold_while_a_site_gets_init_and_a_longer_period():
    assert replay("grace longer-grace good", seed=1) == {}
