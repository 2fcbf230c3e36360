"""Runs the scripted scenarios and many seeds in a process pool."""

from __future__ import annotations

import logging
import multiprocessing
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor

from stackd.simulation.corners import CORNERS
from stackd.simulation.coverage import Counts
from stackd.simulation.history import Outcome, play, play_corner, prepare_process, wanted

CHUNK = 4
"""Number of seeds sent to a worker process at once."""

_QUIET_DUE_TO_FAULTS = logging.CRITICAL
"""Log level that is disabled in workers, because every injected fault would be logged."""


def _begin() -> None:
    logging.disable(_QUIET_DUE_TO_FAULTS)
    prepare_process()


def outcomes(seeds: Iterable[int], processes: int) -> Iterator[Outcome]:
    """Yield the result of each scenario, then the result of each seed, in order."""
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(processes, context, initializer=_begin) as pool:
        yield from pool.map(play_corner, CORNERS, chunksize=CHUNK)
        yield from pool.map(play, seeds, chunksize=CHUNK)


def everything_wanted() -> set[tuple[str, str]]:
    """Return the events that a large set of runs must cover.

    They are computed in a separate process, because branch counting modifies the engine's code.
    """
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, context, initializer=_begin) as pool:
        return pool.submit(wanted).result()


def summed(played: Iterable[Outcome]) -> Counts:
    """Return the sum of the coverage counts of all results."""
    total: Counts = Counter()
    for outcome in played:
        total.update(outcome.counts)
    return total
