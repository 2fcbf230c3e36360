"""Scenarios in which an automatic revert once left less working than it had found, or a mixture of versions."""

import asyncio

import pytest

from tests.explore.search import replay
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.builders.whole_release import DATA, stack
from tests.support.simulator.loop import run

SCENARIOS = {
    "application new-password": "web stays with the database that has its password",
    "application new-password 12+new-leader": "a new leader waits for web too",
    "application new-password stack-rollback": "a rollback returns the services that have stayed",
    "application one-way": "web keeps the new version if the old one doesn't start",
    "application one-way kill-task": "the version that serves after a failed revert is restarted",
    "compared.ready old-errors": "web gets the new version if the old one answers only with errors",
    "compared.ready old-errors 30+new-leader": "a new leader continues the comparison",
    "compared worker-crash": "an old version that answers stays",
    "returning shared-crash 9+shared-crash": "a second bad push doesn't make the first one's worker a target",
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_revert_keeps_the_guarantees(scenario):
    assert replay(scenario, seed=2) == {}, SCENARIOS[scenario]


@pytest.mark.parametrize(
    ("name", "ports", "keys", "front"),
    [
        ("api", (8000,), {}, "front:1"),
        ("api", (), {"expose": [8000]}, "front:1"),
        ("mailer", (), {}, "front:2"),
        ("worker", (9100,), {}, "front:2"),
    ],
    ids=["has listened", "declares a port", "listens nowhere", "worker with metrics"],
)
def test_the_frontend_returns_with_a_failed_service_that_it_may_call(name, ports, keys, front):
    programs = {"front": Program(ports=(80,)), "db": Program(), "app:1": Program(ports=ports), "app:2": Program()}

    def file(version):
        routed = {"x-stackd": {"route": "shop.example.com:80"}}
        return stack(front=(f"front:{version}", routed), db=(f"db:{version}", DATA), **{name: (f"app:{version}", keys)})

    async def main():
        async with ProgramCluster(programs, nodes=1).running() as cluster:
            assert (await cluster.run_on_file("apply", file(1))).exit_code == 0
            applying = asyncio.create_task(cluster.run_on_file("apply", file(2)))
            while not applying.done():
                await asyncio.sleep(1)
                for process in cluster.processes():
                    if process.container.image == "app:2":
                        process.host.end(process.container, 1)
            assert applying.result().exit_code == 6
            await asyncio.sleep(30)
            return {process.container.image for process in cluster.processes()}

    assert run(main()) == {front, "app:1", "db:2"}
