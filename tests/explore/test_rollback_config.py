"""`stackd rollback` follows the keys that the file writes under `rollback_config`, and `update_config` otherwise."""

import asyncio
import json
from itertools import pairwise

import pytest

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

REPLICAS = 4
SLOW = {"parallelism": 1, "delay": "30s", "monitor": "1s"}
AT_ONCE = {"parallelism": 0, "monitor": "1s"}
START_FIRST = AT_ONCE | {"order": "start-first"}


def stack(image, update, rollback, **extension):
    deploy = {"replicas": REPLICAS, "update_config": update} | ({"rollback_config": rollback} if rollback else {})
    return json.dumps({"x-stackd": extension, "services": {"web": {"image": image, "deploy": deploy}}})


def play(story, update, rollback, **extension):
    async def main():
        async with ProgramCluster({"web": Program(ports=(8000,))}, nodes=1).running() as cluster:
            for image in ("web:1", "web:2"):
                assert (await cluster.run_on_file("apply", stack(image, update, rollback, **extension))).exit_code == 0
            await story(cluster)

    run(main())


async def watch(cluster, command):
    """Run a command, and return the number of batches in which it has started tasks, their span, and whether tasks overlap."""
    running = asyncio.ensure_future(command)
    most = 0
    while not running.done():
        most = max(most, len(cluster.processes()))
        await asyncio.sleep(0.2)
    assert running.result().exit_code == 0, running.result().output
    starts = sorted(process.started_at for process in cluster.processes())
    batches = 1 + sum(later - earlier > 0.5 for earlier, later in pairwise(starts))
    return batches, starts[-1] - starts[0], most > REPLICAS


@pytest.mark.parametrize(
    ("update", "rollback", "expected"),
    [
        (SLOW, None, (4, True, False)),
        (SLOW, {"parallelism": 0}, (1, False, False)),
        (SLOW, {"delay": "0s"}, (4, False, False)),
        (AT_ONCE, {"parallelism": 1}, (4, False, False)),
        (START_FIRST, {"monitor": "2s"}, (1, False, True)),
        (START_FIRST, {"order": "stop-first"}, (1, False, False)),
        (AT_ONCE, {"order": "start-first"}, (1, False, True)),
    ],
    ids=["none", "all at once", "no delay", "one by one", "order omitted", "stop-first", "start-first"],
)
def test_a_rollback_follows_the_written_keys_only(update, rollback, expected):
    async def story(cluster):
        batches, seconds, overlaps = await watch(cluster, cluster.run("rollback", "shop", "--yes"))
        assert {process.container.image for process in cluster.processes()} == {"web:1"}
        assert (batches, seconds > 60, overlaps) == expected

    play(story, update, rollback)


def test_the_next_release_follows_update_config_again():
    async def story(cluster):
        await cluster.run("rollback", "shop", "--yes")
        batches, seconds, _ = await watch(cluster, cluster.run_on_file("apply", stack("web:3", SLOW, {"parallelism": 0})))
        assert (batches, seconds > 60) == (4, True)

    play(story, SLOW, {"parallelism": 0})


def test_a_rollback_keeps_its_pace_after_scaling_and_a_pause():
    async def story(cluster):
        await cluster.run("rollback", "shop", "--yes", "--detach")
        await asyncio.sleep(10)
        for line in ("service scale shop_web=5 --detach", "service pause shop_web", "service resume shop_web"):
            command = await cluster.run(*line.split())
            assert command.exit_code == 0, command.output
        await asyncio.sleep(10)
        assert [process.container.image for process in cluster.processes()].count("web:2") >= 2

    play(story, AT_ONCE, SLOW)


def test_spelling_out_a_default_changes_no_definition_and_counts_for_earlier_releases():
    async def story(cluster):
        before = cluster.processes()
        text = stack("web:2", START_FIRST, {"order": "stop-first"})
        assert (await cluster.run_on_file("plan", text, "--exit-code")).exit_code == 0
        await cluster.run_on_file("apply", text)
        assert cluster.processes() == before
        assert (await watch(cluster, cluster.run("rollback", "shop", "--yes")))[2] is False
        assert {process.container.image for process in cluster.processes()} == {"web:1"}

    play(story, START_FIRST, None)
