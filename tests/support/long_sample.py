"""A pytest plugin that chooses and ends the sample of long tests, which is the stage `sample` of `.ci/run`.

A seed orders the files, and chooses some neighboring tests in each. Any test can come first, so each one that fits the time
is reached.
"""

import random
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests.support.passed_tests import deselect, file_of

TESTS_PER_FILE = 5
"""It keeps a file with hundreds of seeds from taking the whole sample."""

TOO_LONG = ("tests/integration/builds/test_small_server.py",)
"""The files and tests that outlast a sample, so only the stage `long` runs them. `.ci/run --summary` names the candidates."""


class LongSample:
    """If `plan` names a file, it gets a line for each test file, in the sample's order: the path, and what its tests need.

    At the Unix time `end`, the caller interrupts pytest.
    """

    def __init__(self, seed, plan, end):
        self._seed = seed
        self._plan = plan
        self._end = end

    @pytest.hookimpl(trylast=True)  # after `-m long`
    def pytest_collection_modifyitems(self, config, items):
        tests = [item.nodeid for item in items]
        chosen = choose(tests, self._seed)
        deselect(config, items, set(tests).difference(chosen))
        if self._plan:
            needs = {file_of(test): set() for test in chosen}
            for item in items:
                needs[file_of(item.nodeid)].update(need for mark in item.iter_markers("needs") for need in mark.args)
            Path(self._plan).write_text("".join(f"{file} {' '.join(sorted(needs[file]))}\n" for file in needs))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        """Count no failure after the end, because the interruption may have caused it."""
        report = yield
        if report.failed and time.time() >= self._end:
            report.outcome = "skipped"
            report.longrepr = (str(item.path), item.location[1], "the sample's time has ended")
        return report


def choose(tests, seed):
    """Return the names of a sample's tests, in its order. The choice within a file doesn't depend on the other files."""
    by_file = defaultdict(list)
    for test in tests:
        if not test.startswith(TOO_LONG):
            by_file[file_of(test)].append(test)
    files = sorted(by_file)
    random.Random(seed).shuffle(files)
    return [test for file in files for test in _neighbors(by_file[file], random.Random(f"{seed} {file}"))]


def _neighbors(tests, rng):
    """Return a run of tests. It may be cut off at either end of the file, so that each test has the same chance."""
    start = rng.randrange(1 - TESTS_PER_FILE, len(tests))
    return tests[max(start, 0) : start + TESTS_PER_FILE]
