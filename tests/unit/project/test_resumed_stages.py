"""A second call of a release's stage runs only what hasn't passed on its commit."""

import sys

import pytest

from tests.unit.project.stages_support import ROOT, commit_all, copy_of_ci, stages_of

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]

PYTEST = f"PYTHONPATH={ROOT} {sys.executable} -m pytest -p tests.conftest test_a.py"
TESTS = """
import os, pathlib, pytest

@pytest.fixture(scope="module", autouse=True)
def shared():
    yield
    assert "BREAK_TEARDOWN" not in os.environ

@pytest.mark.parametrize("name", ["one", "two", "three"])
def test_it(name):
    with open("build/started", "a") as started:
        print(name, file=started)
    if name == "two":
        exec(os.environ.get("DURING_TWO", ""))
"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "build").mkdir()
    run = copy_of_ci(tmp_path)
    commit_all(tmp_path)
    return run


def take_started(folder):
    started = folder / "build/started"
    names = started.read_text().split()
    started.write_text("")
    return names


def summary(run):
    return dict(line.split(maxsplit=1) for line in run("--summary").stdout.splitlines())


@pytest.mark.parametrize(
    ("options", "trouble", "rest"),
    [
        ("--numprocesses=1", {"DURING_TWO": "assert False"}, ["two"]),
        ("", {"DURING_TWO": "os.kill(os.getpid(), 15)"}, ["two", "three"]),
        ("", {"DURING_TWO": "pytest.skip()", "ARGS": "-k two"}, ["two"]),
        ("", {"BREAK_TEARDOWN": "1"}, ["one", "two", "three"]),
    ],
    ids=["failure", "interruption", "skip in a part", "shared fixture"],
)
def test_second_call_runs_the_tests_that_have_not_passed(run, tmp_path, options, trouble, rest):
    run("test", f"{PYTEST} {options}", **trouble)
    take_started(tmp_path)
    assert summary(run)["test"] == "not passed; begun on HEAD"
    assert run("test", f"{PYTEST} {options}").returncode == 0
    assert take_started(tmp_path) == rest
    assert summary(run)["test"].endswith("(HEAD)")


def test_pytest_whose_tests_have_all_passed_does_not_fail_its_stage(run, tmp_path):
    assert run("test", f"{PYTEST}; false").returncode == 1
    take_started(tmp_path)
    assert run("test", PYTEST).returncode == 0
    assert take_started(tmp_path) == []


def test_tests_do_not_count_once_the_checkout_has_changed(run, tmp_path):
    run("test", PYTEST, DURING_TWO="pathlib.Path('new').touch()")
    (tmp_path / "new").unlink()
    take_started(tmp_path)
    assert summary(run)["test"].startswith("not passed")
    run("test", PYTEST)
    assert take_started(tmp_path) == ["two", "three"]


def test_passed_stage_runs_again_only_on_request_with_changes_or_on_another_commit(run, tmp_path):
    first = commit_all(tmp_path)
    assert stages_of(run(during_search="false")) == ["explore", "test"]
    assert stages_of(run()) == ["explore"]
    assert stages_of(run()) == []
    assert stages_of(run("--again release", during_search="false")) == ["explore", "test"]
    assert stages_of(run("")) == ["test"]
    (tmp_path / "new").touch()
    assert stages_of(run()) == ["explore", "test"]
    assert summary(run) == {"explore": "not passed", "test": f"passed on {first} (HEAD)"}
    second = commit_all(tmp_path)
    assert stages_of(run(during_test="false")) == ["explore", "test"]
    assert summary(run) == {"explore": f"passed on {second} (HEAD)", "test": f"passed on {first}"}


def test_summary_names_the_long_tests_that_outlast_a_sample(run, tmp_path):
    (tmp_path / "build/passed/0123").mkdir(parents=True)
    (tmp_path / "build/passed/0123/long.tests").write_text("479\ta.py::short\n481\ta.py::slow\nrevoked\tb.py::last\n")
    assert run("--summary").stdout.splitlines()[2:] == ["longer than a sample: a.py::slow"]
