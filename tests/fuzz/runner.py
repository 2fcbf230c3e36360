"""The command line of the fuzzers that play seeded rounds."""

from __future__ import annotations

import argparse
import logging
import signal
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial

ROUND_CPU_SECONDS = 10
"""CPU time after which a round counts as hanging. A round takes less than a second."""


def main(module: str, play_round: Callable[[int], object], cases: int) -> int:
    """Play enough rounds of `cases` cases for `--count`, print each failure, and return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m {module}")
    parser.add_argument("--count", type=int, default=1000, help="number of cases")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first round")
    parser.add_argument("--jobs", type=int, help="number of processes (default: one per core)")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + -(-options.count // cases))
    failures = 0
    with ProcessPoolExecutor(options.jobs, initializer=logging.disable, initargs=(logging.WARNING,)) as pool:  # refusals warn
        for seed, failure in zip(seeds, pool.map(partial(_failure, play_round), seeds), strict=True):
            if failure:
                failures += 1
                print(f"{failure}repeat with: python -m {module} --seed {seed} --count {cases}\n", flush=True)
    print(f"{module}: {len(seeds) * cases} cases, {failures} failed rounds")
    return int(failures > 0)


def _failure(play_round: Callable[[int], object], seed: int) -> str:
    signal.signal(signal.SIGPROF, signal.default_int_handler)  # the product does not catch KeyboardInterrupt
    signal.setitimer(signal.ITIMER_PROF, ROUND_CPU_SECONDS)
    try:
        play_round(seed)
    except (Exception, KeyboardInterrupt):
        return traceback.format_exc()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    return ""
