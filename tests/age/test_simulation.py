"""A short run of the simulated years, and the verdict on growth."""

from tests.age.census import MEMORY, growing
from tests.age.life import Life
from tests.age.world import AgeingWorld
from tests.support.simulator.loop import run


def test_every_stack_deploys_rolls_back_and_restores_after_a_day():
    async def main():
        async with AgeingWorld(seed=1).running() as world:
            life = Life(world)
            await life.install()
            await life.live(1)
            await life.check_stacks(1)

    run(main())


def test_one_entry_a_week_is_growth_but_a_full_history_or_a_sawtooth_is_not():
    samples = [{"leak": day // 7, "history": min(day, 400), "sawtooth": day % 250} for day in range(91, 1096, 91)]
    assert list(growing(samples)) == ["leak"]


def test_one_leaked_object_per_deployment_is_growth():
    assert list(growing([{MEMORY: (480_000 + 10 * day) // 1000} for day in range(91, 1096, 91)])) == [MEMORY]
