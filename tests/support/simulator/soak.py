"""Runs the scripted simulation scenarios and many random simulations, one per seed, in a process pool."""

from __future__ import annotations

import logging
import multiprocessing
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor

from tests.support.simulator.coverage import Counts
from tests.support.simulator.history import RunResult, play, play_scenario, prepare_process, required_coverage
from tests.support.simulator.scenarios import SCENARIOS

CHUNK = 4
"""Number of seeds sent to a worker process at once."""

_QUIET_DUE_TO_FAULTS = logging.CRITICAL
"""Log level that is disabled in workers, because every injected fault would be logged."""


def _init_worker() -> None:
    logging.disable(_QUIET_DUE_TO_FAULTS)
    prepare_process()


def run_all(seeds: Iterable[int], processes: int) -> Iterator[RunResult]:
    """Yield the result of each scenario, then the result of each seed, in order."""
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(processes, context, initializer=_init_worker) as pool:
        yield from pool.map(play_scenario, SCENARIOS, chunksize=CHUNK)
        yield from pool.map(play, seeds, chunksize=CHUNK)


def load_required_coverage() -> set[tuple[str, str]]:
    """Return the faults, state transitions and code branches that a large set of simulation runs must cover.

    They are computed in a separate process, because branch counting modifies the orchestrator's code.
    """
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, context, initializer=_init_worker) as pool:
        return pool.submit(required_coverage).result()


def total_coverage(results: Iterable[RunResult]) -> Counts:
    """Return the sum of the coverage counts of all results."""
    total: Counts = Counter()
    for outcome in results:
        total.update(outcome.counts)
    return total
