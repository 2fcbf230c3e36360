"""The command line of the fuzzers that play seeded rounds, and helpers for their targets."""

from __future__ import annotations

import argparse
import logging
import signal
import tempfile
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial, wraps
from pathlib import Path

ROUND_CPU_SECONDS = 10
"""CPU time after which a round counts as hanging. A round takes less than a second."""

INTERNAL_CODES = ("engine.fault", "api.internal")


def refusing(*errors):
    """Make a fuzz target return False if it raises one of its documented `errors`, and otherwise True."""

    def decorate(target):
        @wraps(target)
        def is_accepted(random):
            try:
                target(random)
            except errors:
                return False
            return True

        return is_accepted

    return decorate


@contextmanager
def folder_with(files):
    """Create a temporary directory with private `files`."""
    with tempfile.TemporaryDirectory() as folder:
        for name, data in files.items():
            path = Path(folder, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(0o600)
            path.write_bytes(data)
        yield Path(folder)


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
    except Exception, KeyboardInterrupt:
        return traceback.format_exc()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    return ""
