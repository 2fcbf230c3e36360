"""Runs the Raft simulation for a range of seeds: `make soak-raft SEED=1 COUNT=1000`.

Prints the range and the commit, each failing seed as it is found, and finally statistics and the elapsed time. Exits with
status 1 if any seed failed.
"""

from __future__ import annotations

import logging
import multiprocessing
import subprocess
import time
from collections import Counter

import click

from tests.simulation.raft import histories

REPORT_EVERY = 100


def attempt(seed: int) -> histories.Report | str:
    """Run one seed and return its report, or the failure message."""
    try:
        return histories.run(seed)
    except histories.HistoryFailed as failure:
        return str(failure)


def disable_logging() -> None:
    """Disable logging, because the injected faults produce many warnings."""
    logging.disable(logging.CRITICAL)


def commit() -> str:
    result = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
    return result.stdout.strip() or "unknown"


@click.command()
@click.option("--seed", default=1, help="First seed to run.")
@click.option("--count", default=1000)
@click.option("--jobs", default=1, help="Number of worker processes.")
def main(seed: int, count: int, jobs: int) -> None:
    """Run the Raft simulation for COUNT seeds, starting at SEED."""
    started = time.monotonic()
    print(f"seeds {seed} to {seed + count - 1} at commit {commit()}", flush=True)
    failed, entries, acknowledged, faults = 0, 0, 0, Counter[str]()
    with multiprocessing.get_context("spawn").Pool(jobs, disable_logging) as pool:
        for done, result in enumerate(pool.imap_unordered(attempt, range(seed, seed + count)), 1):
            if isinstance(result, str):
                failed += 1
                print(result, flush=True)
            else:
                entries += result.entries
                acknowledged += result.acknowledged
                faults += result.counts
            if done % REPORT_EVERY == 0:
                print(f"{done} of {count}, {failed} failed, {time.monotonic() - started:.0f} s", flush=True)
    took = time.monotonic() - started
    print(f"{count} seeds, {failed} failed, {entries} entries, {acknowledged} acknowledged writes, {took:.0f} s")
    print(", ".join(f"{kind} {times}" for kind, times in faults.most_common()))
    raise SystemExit(1 if failed else 0)


if __name__ == "__main__":
    main()
