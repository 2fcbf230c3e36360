"""The stage `sample` reaches every long test, installs what its tests need, and fails only for a failed test."""

import re
import sys

import pytest

from tests.support.long_sample import TESTS_PER_FILE, TOO_LONG, choose
from tests.support.passed_tests import file_of
from tests.unit.project.stages_support import ROOT, copy_of_ci

pytestmark = pytest.mark.slow

TESTS = [f"test_{size}.py::test_{number}" for size in (1, 3, 12) for number in range(size)]
HEADER = "import signal, time, pytest\npytestmark = pytest.mark.long\n"


def test_every_test_comes_first_for_some_commit_unless_it_is_too_long():
    offered = [*TESTS, f"{TOO_LONG[0]}::test"]
    assert {choose(offered, str(seed))[0] for seed in range(1000)} == set(TESTS)


def test_pytest_of_one_file_chooses_the_tests_that_the_plan_has_for_it():
    large = [test for test in TESTS if file_of(test) == "test_12.py"]
    for seed in map(str, range(20)):
        assert choose(large, seed) == [test for test in choose(TESTS, seed) if test in large]
        assert 0 < len(choose(large, seed)) <= TESTS_PER_FILE


@pytest.mark.parametrize("name", TOO_LONG)
def test_tests_that_are_too_long_exist(name):
    file, _, function = name.partition("::")
    assert function.partition("[")[0] in (ROOT / file).read_text()


@pytest.fixture
def sample(tmp_path):
    """Return a function that runs the stage on files with these tests, which it takes in this order."""
    run = copy_of_ci(tmp_path)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npythonpath = {ROOT}\naddopts = -p tests.conftest\n")

    def sample(*tests, seconds=480, arguments="sample", **variables):
        files = choose([f"test_{number}.py" for number in range(len(tests))], "abc")
        for file, test in zip(files, tests, strict=True):
            (tmp_path / file).write_text(HEADER + test)
        return run(arguments, SEED="abc", SAMPLE_FOR=str(seconds), **variables)

    return sample


def test_failed_test_fails_the_stage_and_the_next_file_gets_its_needs(sample):
    done = sample("def test_bad(): assert False", "@pytest.mark.needs('faketime')\ndef test_next(): pass")
    assert done.returncode == 1
    assert re.search(r"^FAILED test_\d.py::test_bad$", done.stdout, re.MULTILINE)
    assert re.findall(r"^installed (.*)", done.stdout, re.MULTILINE) == ["test programs", "libfaketime"]
    assert re.search(r"::test_next (PASSED|ERROR)", done.stdout), "a missing need is an error, and no skip"


def test_end_of_the_time_fails_nothing_and_later_files_install_nothing(sample):
    fails_when_interrupted = "def test_slow():\n try: time.sleep(200)\n except KeyboardInterrupt: assert False"
    done = sample(fails_when_interrupted, "@pytest.mark.needs('stores')\ndef test_next(): pass", seconds=5)
    assert done.returncode == 0, done.stdout
    assert "The sample's time has ended in test_" in done.stdout
    assert "installed" not in done.stdout


@pytest.mark.parametrize(("arguments", "code"), [("", 0), ("sample", 1)], ids=["default run", "named"])
def test_only_a_default_run_that_has_used_its_time_leaves_out_the_sample(sample, arguments, code):
    done = sample("def test_bad(): assert False", arguments=arguments, DEFAULT_STAGES="sample", RUN_FOR="0")
    assert done.returncode == code
    assert ("left no time for the sample" in done.stdout) == (code == 0)


def test_default_run_ends_the_sample_at_its_deadline(sample):
    done = sample("def test_slow(): time.sleep(200)", arguments="", DEFAULT_STAGES="sample", RUN_FOR="8")
    assert done.returncode == 0, done.stdout
    assert "stage sample: exit code 0 after 0 min" in done.stdout


@pytest.mark.parametrize("text", ["", "import missing"], ids=["no long test", "an error in a file"])
def test_sample_that_cannot_be_chosen_fails(sample, text):
    assert sample(text).returncode != 0
