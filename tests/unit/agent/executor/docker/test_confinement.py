"""Tests of the defaults that protect a node from its containers, and of kills that Docker doesn't report."""

import asyncio

import pytest

from stackd.agent.executor.docker.confinement import HostOomKills, with_default_limits
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.engine.records import ContainerEvent
from stackd.agent.executor.oom_watch import OomWatch
from stackd.simulation.loop import run


def test_defaults_yield_to_the_services_own_settings():
    own = {"HostConfig": {"PidsLimit": 7, "OomScoreAdj": -5}}
    assert with_default_limits(own) == own
    assert with_default_limits({"HostConfig": {}})["HostConfig"]["PidsLimit"] >= 1024


@pytest.mark.parametrize(
    ("kills", "seconds", "signals", "is_oom"),
    [(4, 0, (), True), (4, 3, (), True), (4, 9, (), False), (3, 0, (), False), (4, 0, (9,), False)],
)
def test_killed_container_ran_out_of_memory_only_if_the_kernel_has_just_killed(tmp_path, kills, seconds, signals, is_oom):
    async def scenario():
        counter, watch = tmp_path / "vmstat", ContainerWatch()
        counter.write_text("oom_kill 3\n")
        host = HostOomKills(watch, OomWatch(str(counter)))
        host.start()
        watch.track("c1").signals.update(signals)
        counter.write_text(f"oom_kill {kills}\n")
        await asyncio.sleep(seconds)
        host.event(ContainerEvent(container_id="c1", action="die", at=1, exit_code=137))
        host.close()
        assert watch.track("c1").oom is is_oom

    run(scenario())
