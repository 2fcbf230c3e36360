"""Count the planted bugs that `make quick` detects: `make mutants-quick`.

For each bug, the likeliest checks run first, until one fails. That check must then pass without the bug. The count is a lower
bound, because a bug exists only in the test's process, and not in the daemons that a test starts.
"""

from __future__ import annotations

import argparse
import logging
import re
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import redirect_stdout
from io import StringIO
from multiprocessing import get_context
from pathlib import Path

import pytest

from tests.mutants.planted import BUGS
from tests.support.simulator.history import play, play_scenario
from tests.support.simulator.scenarios import SCENARIOS

QUICK = (Path(__file__).parents[1] / "quick.txt").read_text()

SIMULATIONS = [*re.findall(r"seed-\d+", QUICK), *SCENARIOS]
"""The cases of `test_random_histories.py`. They are played directly, because that file plays them in other processes."""

TESTS = [path for path in QUICK.split() if "test_random_histories" not in path]

IGNORED = ["tests/unit/project"]
"""Checks of the repository. One of them would fail merely because a function has been replaced."""


class Failures:
    """A pytest plugin that collects the IDs of failed tests."""

    def __init__(self):
        self.tests = []

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self.tests.append(report.nodeid)


def first_failed_test(paths, ignored=()):
    failures, output = Failures(), StringIO()
    options = ["-qx", "-p", "no:cacheprovider", "--hypothesis-profile=mutants", *(f"--ignore={path}" for path in ignored)]
    with redirect_stdout(output):
        code = pytest.main([*options, *paths], plugins=[failures])
    if code not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED) and not failures.tests:
        raise RuntimeError(f"cannot run {paths}:\n{output.getvalue()}")
    return next(iter(failures.tests), "")


def first_failed_simulation(names):
    logging.disable(logging.CRITICAL)
    for name in names:
        if (play_scenario(name) if name in SCENARIOS else play(int(name.removeprefix("seed-")))).error:
            return name
    return ""


def searches(bug):
    """Yield functions and their arguments that together run the tests of `make quick`, the likeliest to fail first."""
    listed = [path for path in bug.found_by if path.startswith(tuple(TESTS))]
    if listed:
        yield first_failed_test, listed
    yield first_failed_simulation, SIMULATIONS
    package = "tests/unit/" + re.split("[.:]", bug.where)[1]
    yield first_failed_test, [package]
    yield first_failed_test, TESTS, [package, *IGNORED]


def with_bug(number, search, *arguments):
    BUGS[number].plant()
    return search(*arguments)


def in_new_process(function, *arguments):
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()


def detect(number):
    """Return the first check that fails with a bug, or "". Exit if it also fails without the bug."""
    for search, *arguments in searches(BUGS[number]):
        if failed := in_new_process(with_bug, number, search, *arguments):
            if in_new_process(search, [failed]):
                sys.exit(f"cannot count the detected bugs: {failed} fails without one")
            return failed
    return ""


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", default=[""], help="plant only bugs whose name contains one of these texts")
    only = parser.parse_args().only
    chosen = [number for number, bug in enumerate(BUGS) if any(text in bug.name for text in only)]
    if not chosen:
        parser.error(f"no planted bug matches {only}")
    found = 0
    for number in chosen:
        failed = detect(number)
        found += bool(failed)
        print(f"{BUGS[number].name:<50} {failed or 'NOT FOUND'}", flush=True)
    print(f"`make quick` detects {found} of {len(chosen)} planted bugs")


if __name__ == "__main__":
    main()
