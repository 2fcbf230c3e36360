"""Run the scripted scenarios and random simulation runs, and report failures and coverage.

Example: `python -m tests.support.simulator --seed 1 --count 1000`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time

from tests.support.simulator.coverage import format_table, missing_events
from tests.support.simulator.history import RunResult
from tests.support.simulator.soak import load_required_coverage, run_all, total_coverage

REPORT_SEEDS = 100
"""Number of random simulation runs (one per seed) between two progress lines."""


def main() -> int:
    """Run the simulation, and return exit status 1 if a seed or scenario failed."""
    options = _parse_options()
    seeds = range(options.seed, options.seed + options.count)
    started_at = time.monotonic()
    results: list[RunResult] = []
    for outcome in run_all(seeds, options.processes):
        results.append(outcome)
        if outcome.error:
            again = "--count 0" if outcome.corner else f"--seed {outcome.seed} --count 1"
            print(
                f"FAILED {outcome.corner} {outcome.error}\n       to reproduce: python -m tests.support.simulator {again}",
                flush=True,
            )
        if (seen := len(_random_runs(results))) % REPORT_SEEDS == 0 and seen:
            print(f"{seen} seeds, {_count_failures(results)} failed, {time.monotonic() - started_at:.0f} s", flush=True)
    counts, wanted = total_coverage(results), load_required_coverage()
    if options.table:
        print("\n".join(format_table(counts, wanted)))
    absent = missing_events(counts, wanted)
    print(f"not covered: {len(absent)} of {len(wanted)}", *absent, sep="\n  ")
    print(_format_summary(results, seeds, time.monotonic() - started_at))
    return 1 if _count_failures(results) else 0


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.support.simulator", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=1000, help="number of seeds to run")
    parser.add_argument("--processes", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--table", action="store_true", help="print the coverage table")
    return parser.parse_args()


def _random_runs(results: list[RunResult]) -> list[RunResult]:
    return [outcome for outcome in results if not outcome.corner]


def _count_failures(results: list[RunResult]) -> int:
    return sum(bool(outcome.error) for outcome in results)


def _format_summary(results: list[RunResult], seeds: range, seconds: float) -> str:
    costs = sorted(outcome.cpu_seconds for outcome in _random_runs(results)) or [0.0]
    return (
        f"commit {_git_revision()}, seeds {seeds.start} to {seeds.stop - 1}: {_count_failures(results)} failed; "
        f"{sum(one.changes for one in results)} changes, {sum(one.faults for one in results)} faults, "
        f"{sum(one.entries for one in results)} entries in {seconds:.0f} s; CPU seconds per seed: "
        f"median {costs[len(costs) // 2]:.2f}, highest {costs[-1]:.2f}"
    )


def _git_revision() -> str:
    process = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
    return process.stdout.strip() or "unknown"


if __name__ == "__main__":
    sys.exit(main())
