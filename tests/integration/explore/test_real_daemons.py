"""Keeps the simulation honest: sampled sequences must give the same results on real daemons."""

import asyncio
import random

import pytest

from tests.explore.checks import JUDGE
from tests.explore.data.operations import DATA_OPERATIONS
from tests.explore.neighbours import EVENTS
from tests.explore.operations import OPERATIONS, NotApplicable
from tests.explore.rare_operations import RARE_OPERATIONS
from tests.explore.real import real_world
from tests.explore.run import MID_FLIGHT_SECONDS, Run, Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, Shape
from tests.support.file_queue import LONG_FILE_SECONDS

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(LONG_FILE_SECONDS)]

REAL_SHAPES = (
    "stop-first",
    "start-first",
    "pipeline",
    "auto-rollback",
    "one-per-node",
    "global",
    "scheduled",
    "canary",
    "approval",
)
SIMULATED_ONLY = {"late-image", *DATA_OPERATIONS, *RARE_OPERATIONS, *EVENTS}


async def results_of(run, steps):
    """Play the steps, and return what a user would see before and after the corrected file."""

    async def observe():
        return {
            "serving": sorted((role, one.build) for role in ("web", "worker") for one in run.serving(role)),
            "migrations": [(one.stack, one.build) for one in run.world.processes() if one.role == "migrate"],
            "history": [(run.commits[one.commit], one.result) for one in await run.history()],
            "exit codes": [(one.arguments[0], one.exit_code) for one in run.commands],
        }

    await run.play(steps)
    before = await observe()
    await run.finish()
    return before, await observe()


def simulate(shape, steps, seed):
    with simulation(shape, seed) as (run, advance):
        return advance(results_of(run, steps))


def sample(shape, rng):
    """Return random steps and their simulated results. Steps are drawn again if their results depend on the exact timing."""
    names = sorted(OPERATIONS.keys() - SIMULATED_ONLY - ({"wrong"} if shape.has_canary else set()))
    while True:
        steps = [Step(rng.choice(names), rng.choice((0, MID_FLIGHT_SECONDS)) if place else 0) for place in range(3)]
        try:
            expected = simulate(shape, steps, 1)
            shifted = ([Step(name, delay and delay + shift) for name, delay in steps] for shift in (-2, -1, 0, 1, 3, 5))
            if all(simulate(shape, other, seed) == expected for seed, other in enumerate(shifted, 2)):
                return steps, expected
        except NotApplicable:
            continue


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20))
def test_a_sampled_sequence_has_the_same_results_on_real_daemons(seed, tmp_path):
    shape = SHAPES[REAL_SHAPES[seed % len(REAL_SHAPES)]]
    steps, expected = sample(shape, random.Random(seed))
    print("scenario:", shape.name, *steps)

    async def play(run):
        await run.begin()
        return await results_of(run, steps)

    with real_world(tmp_path / "ops") as world:
        run = Run(shape, world, JUDGE, trace=print)
        assert asyncio.run(play(run)) == expected
    assert run.violations == {}


def test_a_real_daemon_reports_what_its_programs_do(tmp_path):
    shape = Shape("real", replicas=1, monitor=1, failure_action="rollback")

    async def play(run):
        await run.begin()
        await run.play(map(Step, ("crash", "git-revert", "good", "stack-rollback", "redeploy", "retry")))

    with real_world(tmp_path / "ops", nodes=(0,)) as world:
        run = Run(shape, world, JUDGE, trace=print, quiet_seconds=1)
        asyncio.run(play(run))
    assert run.violations == {}
    assert [command.exit_code for command in run.commands[1:]] == [6, 0, 0, 0, 6, 0]
