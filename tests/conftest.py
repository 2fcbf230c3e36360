"""Shared pytest setup, and the marker for a test's prerequisites: `@pytest.mark.needs("root", "docker", "net", "git")`.

A test with a missing prerequisite is skipped with the reason. It fails instead if STACKD_REQUIRE lists that prerequisite, as in
CI.
"""

from __future__ import annotations

import gc
import os
import resource
import signal

import hypothesis
import pytest

from tests.support.failure_list import FailureList
from tests.support.file_queue import FileQueue
from tests.support.file_times import FileTimes
from tests.support.hosts.warm_cli import WARM_CLI
from tests.support.interruption import Interruption
from tests.support.long_sample import LongSample
from tests.support.needs import lack_of
from tests.support.own_checkout import hide_own_checkout
from tests.support.passed_tests import PassedTests, deselect
from tests.support.registry_isolation import disable_tag_resolution

# CI and `make test` use the same Hypothesis examples every time, so that a failure is caused by the change. Other runs search
# for new examples. A slow or busy machine fails no test.
_NO_TIME_LIMITS = hypothesis.settings(deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow])
hypothesis.settings.register_profile("ci", _NO_TIME_LIMITS, derandomize=True, database=None)
hypothesis.settings.register_profile("search", _NO_TIME_LIMITS, derandomize=False)
# Mutation tests only need to know that a test fails, so this profile skips shrinking.
hypothesis.settings.register_profile(
    "mutants", derandomize=True, deadline=None, database=None, phases=(hypothesis.Phase.explicit, hypothesis.Phase.generate)
)
hypothesis.settings.load_profile("ci" if os.environ.get("CI") else "search")

disable_tag_resolution()
hide_own_checkout()

# Tests fork to run programs as another user. With fork support, gRPC restarts its threads in the child, and they abort it
# before exec when their file descriptors are closed.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# Some tests open thousands of connections, and a login shell's soft limit is 1,024 files.
_SOFT, _HARD = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (max(_SOFT, min(_HARD, 65536)), _HARD))

# Background jobs of a shell script ignore SIGINT and SIGQUIT. Restore them, or every subprocess would ignore them too.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)

# Thousands of collected tests make a large heap. With the default threshold, the garbage collector scans it again and again.
gc.set_threshold(20_000)

_INTERRUPTION = Interruption()

_REAL_STARTS = ("tests/released/", "tests/integration/install/")
"""Folders whose tests all count as marked `real_starts`."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "real_starts: a daemon's start or imports are the subject, so it is never a fork")
    if path := os.environ.pop("STACKD_FAILURE_LIST", ""):  # some tests start a pytest that is meant to fail
        config.pluginmanager.register(FailureList(path))
    config.pluginmanager.register(FileTimes(os.environ.pop("STACKD_FILE_TIMES", "")))
    if folder := os.environ.pop("STACKD_FILE_QUEUE", ""):
        config.pluginmanager.register(FileQueue(folder, os.environ.get("STACKD_SHUFFLE", "")), "file_queue")
    if path := os.environ.pop("STACKD_PASSED_TESTS", ""):
        config.pluginmanager.register(PassedTests(path, config.rootpath))
    if seed := os.environ.pop("STACKD_SAMPLE", ""):
        end = float(os.environ.pop("STACKD_SAMPLE_END", "inf"))
        config.pluginmanager.register(LongSample(seed, os.environ.pop("STACKD_SAMPLE_PLAN", ""), end))


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session):
    gc.freeze()  # the modules and the collected tests stay to the end
    with WARM_CLI.enabled(session.config.pluginmanager.get_plugin("file_queue")):
        return (yield)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests of `make test`: the quick ones that need nothing but git."""
    is_quick = item.nodeid.startswith(("tests/unit/", "tests/property/")) or item.get_closest_marker("quick")
    if not is_quick or item.get_closest_marker("slow"):
        return
    needs = {need for mark in item.iter_markers("needs") for need in mark.args}
    if needs <= {"git"}:
        item.add_marker("basic")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the tests marked `long`, unless STACKD_LONG is set. Let `--timeout=0` lift the tests' own limits too."""
    if config.getoption("timeout", None) == 0:
        for item in items:
            item.add_marker(pytest.mark.timeout(0), append=False)
    if not os.environ.get("STACKD_LONG"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]
    if hasattr(config, "workerinput"):  # one of xdist's workers, which has no `PassedTests` of its own
        deselect(config, items, config.workerinput.get("passed_tests", ()))


def pytest_runtest_logstart() -> None:
    _INTERRUPTION.before_test()


def pytest_runtest_setup(item: pytest.Item) -> None:
    WARM_CLI.forks_daemons = not (item.get_closest_marker("real_starts") or item.nodeid.startswith(_REAL_STARTS))
    required = set(filter(None, os.environ.get("STACKD_REQUIRE", "").split(",")))
    for mark in item.iter_markers("needs"):
        for need in mark.args:
            lack = lack_of(need)
            if lack and need in required:
                pytest.fail(f"{need} is required by STACKD_REQUIRE, but unavailable: {lack}", pytrace=False)
            if lack:
                pytest.skip(f"needs {need}: {lack}")
