"""A release that arrives while a node's daemon is away keeps its order when the daemon returns."""

from dataclasses import asdict

import pytest

from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, Shape

AWAY_SECONDS = 45


class BesideItsDatabase(Shape):
    def services(self, release, program):
        services = super().services(release, program)
        services["web"]["deploy"]["placement"]["constraints"].append("node.labels.disk == true")
        services["web"]["x-stackd"]["update"]["progress_deadline"] = "2m"
        return services


async def release_during_absence(run, kind, released_after):
    cluster = run.world.cluster
    await cluster.kill_agent(cluster.nodes[0])
    await run.world.change_leader()
    await run.wait(released_after)
    await run.perform(Step(kind))
    await run.wait(AWAY_SECONDS - released_after)
    cluster.start_agent(cluster.nodes[0])
    await run.settle()


@pytest.mark.parametrize("released_after", [1, 40], ids=["before the node is down", "after it"])
@pytest.mark.parametrize("shape", ["usual", "application"])
def test_the_old_task_serves_until_the_new_one_does(shape, released_after):
    with simulation(BesideItsDatabase(**asdict(SHAPES[shape])), seed=1, checks=(), checks_invariants=True) as (run, advance):
        (old,) = run.serving()
        advance(release_during_absence(run, "good", released_after))
        (new,) = run.serving()
        assert new.build == run.release.build
        assert new.healthy_at < old.ended_at
        assert run.commands[-1].exit_code == 0


def test_the_old_task_outlives_a_release_that_crashes():
    with simulation(BesideItsDatabase(**asdict(SHAPES["usual"])), seed=1, checks=()) as (run, advance):
        (old,) = run.serving()
        advance(release_during_absence(run, "crash", released_after=40))
        assert old.exit_code is None
        assert run.commands[-1].exit_code == 6
