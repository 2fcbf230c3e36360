"""A pytest plugin that resumes a stage of `.ci/run`: it records the tests that pass on a commit, and leaves them out later.

A test counts only if the checkout is that commit, without changes, both when pytest starts and when the test is recorded.
"""

import os
import subprocess
import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

SAVE_SECONDS = 2.0
"""Shortest time between two writes. Each needs a look at the checkout, which takes longer than most unit tests."""

_REVOKED = "revoked"


class PassedTests:
    """`path` is in a folder that is named after the commit. Each of its lines has a test's seconds, a tab, and its name."""

    def __init__(self, path, checkout):
        self._path = Path(path).absolute()  # tests change the directory
        self._checkout = checkout
        self._variables = dict(os.environ)  # a fixture may change them for a whole file
        self._is_valid = self._is_at_commit()
        self._earlier = self._read() if self._is_valid else []
        self._seconds = Counter()
        self._outcomes = defaultdict(list)
        self._unsaved = []
        self._saved_at = 0.0

    def pytest_report_header(self):
        if not self._is_valid:
            return "the checkout has changed, so no test is left out or recorded"
        return f"left out: {len(self._earlier)} tests that have passed on this commit"

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        """Send the record to xdist's workers, which must all collect the same tests."""
        node.workerinput["passed_tests"] = self._earlier

    def pytest_collection_modifyitems(self, config, items):
        deselect(config, items, self._earlier)

    def pytest_runtest_logreport(self, report):
        self._seconds[report.nodeid] += report.duration
        self._outcomes[report.nodeid].append(report.outcome)
        if report.when != "teardown":
            return
        if report.failed:  # a shared fixture may have found what an earlier test of the file did
            self._unsaved.append(f"{_REVOKED}\t{report.nodeid}\n")
        elif self._outcomes[report.nodeid] == ["passed"] * 3:  # its setup, its call and its teardown
            self._unsaved.append(f"{self._seconds[report.nodeid]:.0f}\t{report.nodeid}\n")
        if report.failed or time.monotonic() - self._saved_at >= SAVE_SECONDS:
            self._save()

    def pytest_sessionfinish(self, session):
        self._save()
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def _read(self):
        passed = []
        self._path.touch()
        for line in self._path.read_text().splitlines():
            seconds, _, test = line.partition("\t")
            if seconds == _REVOKED:
                passed = [other for other in passed if file_of(other) != file_of(test)]
            else:
                passed.append(test)
        return passed

    def _save(self):
        if self._unsaved and self._is_valid and self._is_at_commit():
            with self._path.open("ab", buffering=0) as record:  # one write, because other runs append too
                record.write("".join(self._unsaved).encode())
        self._unsaved.clear()
        self._saved_at = time.monotonic()

    def _is_at_commit(self):
        return self._git("rev-parse", "HEAD") == self._path.parent.name and not self._git("status", "--porcelain")

    def _git(self, *arguments):
        command = ["git", "--no-optional-locks", *arguments]
        return subprocess.check_output(command, cwd=self._checkout, env=self._variables, text=True).strip()


def file_of(test):
    return test.partition("::")[0]


def deselect(config, items, tests):
    """Remove the tests with these names from the collected `items`."""
    names = set(tests)
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in names])
    items[:] = [item for item in items if item.nodeid not in names]
