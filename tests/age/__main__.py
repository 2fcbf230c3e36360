"""Simulate years of one node, and check that nothing keeps growing and that every stack still works."""

import argparse
import gc
import logging
import sys
import time

from tests.age.census import TOTALS, growing, measure
from tests.age.life import Life
from tests.age.world import AgeingWorld
from tests.support.simulator.loop import run

SAMPLES = 12
MIN_DAYS_TO_JUDGE = 730
"""Histories and caches must have filled in the first half of a run."""


async def age(days, seed):
    """Return the measurements, which are evenly spread over the days."""
    samples = []
    async with AgeingWorld(seed).running() as world:
        life = Life(world)
        await life.install()
        for day in range(1, days + 1):
            await life.live(day)
            if day * SAMPLES // days > (day - 1) * SAMPLES // days:
                world.drop_history()
                samples.append(measure(world))
                totals = "".join(f"   {name} {samples[-1][name]}" for name in TOTALS)
                print(f"day {day:4}   CPU seconds {time.process_time():4.0f}{totals}", flush=True)
        await life.check_stacks(days)
    return samples


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.age", description=__doc__)
    parser.add_argument("--days", type=int, default=1095)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    gc.set_threshold(50_000)
    samples = run(age(options.days, options.seed), grain=0.25)
    print("Every stack deploys, rolls back and restores.")
    found = growing(samples) if len(samples) == SAMPLES else {}
    for name, values in sorted(found.items()):
        print("still growing:", name, *values)
    if options.days < MIN_DAYS_TO_JUDGE:
        print(f"Growth is judged only in runs of at least {MIN_DAYS_TO_JUDGE} days.")
        return 0
    print(f"{len(samples[-1]) - len(found)} of {len(samples[-1])} figures have levelled off.")
    return int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
