"""`tests/all.sh` runs each test file exactly once, and fails if any group fails. A shell script stands in for pytest."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def run_all(tmp_path, script, *parts):
    program = tmp_path / "pytest"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    return subprocess.run(["tests/all.sh", program, *parts], cwd=ROOT, capture_output=True, text=True, check=False)


def selects(arguments, file):
    folders = [str(folder) for folder in file.relative_to(ROOT).parents]
    return any(folder in arguments for folder in folders)


def test_every_test_file_is_in_one_part_and_a_failed_group_stops_no_other(tmp_path):
    done = run_all(tmp_path, 'echo pytest "$@"; [ "$1" != tests/released ]')
    groups = {frozenset(line.split()) for line in done.stdout.splitlines() if line.startswith("pytest ")}
    assert [file for file in ROOT.glob("tests/**/test_*.py") if sum(selects(group, file) for group in groups) != 1] == []
    assert done.returncode == 1


@pytest.mark.parametrize(
    ("script", "part", "code"),
    [
        ("true", "unit", 0),
        ("true", "units", 64),
        ("kill -9 $$", "unit", 137),
        ("exit 5", "unit", 5),
        ("echo 2 deselected; exit 5", "unit", 0),
    ],
)
def test_run_fails_for_an_unknown_part_a_killed_group_or_a_group_without_tests(tmp_path, script, part, code):
    assert run_all(tmp_path, script, part).returncode == code


@pytest.mark.parametrize(("long", "selection"), [("", "not basic"), ("1", "long")])
def test_run_selects_the_long_tests_or_those_that_make_test_leaves_out(tmp_path, monkeypatch, long, selection):
    monkeypatch.setenv("STACKD_LONG", long)
    assert f"-m {selection} " in run_all(tmp_path, 'echo "$@"', "unit").stdout


SAMPLE = """
import pytest

@pytest.mark.parametrize("number", [1, 2])
def test_sample(number):
    with open("log", "a") as log:
        print(__name__, number, file=log)
    assert __name__ != "test_c"
"""


@pytest.mark.parametrize(("groups", "seed"), [(2, ""), (1, "1")])
def test_groups_of_one_queue_run_each_test_once_and_report_a_failure(tmp_path, groups, seed):
    for name in "abcdef":
        (tmp_path / f"test_{name}.py").write_text(SAMPLE)
    (tmp_path / "queue").mkdir()
    variables = os.environ | {"PYTHONPATH": str(ROOT), "STACKD_FILE_QUEUE": "queue", "STACKD_SHUFFLE": seed}
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest"]
    runs = [subprocess.Popen(command, cwd=tmp_path, env=variables) for _ in range(groups)]
    assert sum(run.wait() for run in runs) == 1
    lines = (tmp_path / "log").read_text().splitlines()
    assert sorted(lines) == [f"test_{name} {number}" for name in "abcdef" for number in (1, 2)]
    if seed:
        assert lines != sorted(lines)


def test_file_with_a_long_timeout_starts_first(tmp_path):
    (tmp_path / "test_a.py").write_text(SAMPLE)
    (tmp_path / "test_b.py").write_text(SAMPLE + "pytestmark = pytest.mark.timeout(1500)\n")
    (tmp_path / "queue").mkdir()
    variables = os.environ | {"PYTHONPATH": str(ROOT), "STACKD_FILE_QUEUE": "queue"}
    subprocess.run([sys.executable, "-m", "pytest", "-p", "tests.conftest"], cwd=tmp_path, env=variables, check=True)
    assert (tmp_path / "log").read_text().startswith("test_b")
