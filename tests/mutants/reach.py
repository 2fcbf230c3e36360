"""A pytest plugin that records which passing tests execute each mutation site, the fastest first, in `reach.json`."""

import builtins
import json
from collections import defaultdict
from pathlib import Path

RESULT_FILE = "reach.json"

PROBE = "__builtins__.get('reached_sites', set()).add({})"
"""The statement that reports a site. It does nothing in the processes that a test starts."""

_reached = set()
_tests = defaultdict(list)


def pytest_configure():
    builtins.reached_sites = _reached


def pytest_runtest_logstart():
    _reached.clear()


def pytest_runtest_logreport(report):
    if report.when == "call" and report.passed:
        for site in list(_reached):
            _tests[site].append((report.duration, report.nodeid))


def pytest_sessionfinish():
    by_site = {site: [test for _, test in sorted(tests)] for site, tests in _tests.items()}
    Path(RESULT_FILE).write_text(json.dumps(by_site))
