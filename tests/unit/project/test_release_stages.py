"""`.ci/run release` repeats exactly the stages that have failed, or whose files have changed."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

pytestmark = pytest.mark.needs("git")

STAGES = """
SEARCHES=(explore)
RELEASE=(test)
install_base() { :; }
install_test_programs() { :; }
make() { :; }
stage_explore() { echo ran explore; eval "$DURING_SEARCH"; }
stage_test() { echo ran test; eval "$DURING_TEST"; }
stages=()
"""


@pytest.fixture
def run(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    script = tmp_path / ".ci/run"
    before, after = script.read_text().split("\nstages=()\n")
    script.write_text(before + STAGES + after)
    (tmp_path / ".gitignore").write_text("build\n")
    (tmp_path / "module.py").touch()
    subprocess.run("git init --quiet && git add --all", shell=True, cwd=tmp_path, check=True)

    def run(stage="release", during_test="", during_search=""):
        variables = {"PATH": os.environ["PATH"], "DURING_TEST": during_test, "DURING_SEARCH": during_search}
        return subprocess.run([script, stage], env=variables, capture_output=True, text=True, check=False)

    return run


def stages_of(done):
    return sorted(line.split()[1] for line in done.stdout.splitlines() if line.startswith("ran "))


@pytest.mark.parametrize(
    ("change", "repeated"),
    [
        ("touch module.py build/output", []),
        ("echo text >README.md", ["test"]),
        ("echo text >module.py", ["explore", "test"]),
        ("rm module.py", ["explore", "test"]),
        ("chmod +x module.py", ["explore", "test"]),
        ("mkdir stackd; touch stackd/errors.md", ["explore", "test"]),
        ("mkdir -p tests/unit; touch tests/unit/test_a.py", ["test"]),
        ("mkdir -p tests/explore; touch tests/explore/test_a.py", ["explore", "test"]),
        ("mkdir -p tests/unit; touch tests/unit/conftest.py", ["explore", "test"]),
        ("rm -rf .git", ["explore", "test"]),
    ],
)
def test_change_repeats_the_stages_that_it_can_affect(run, tmp_path, change, repeated):
    assert stages_of(run()) == ["explore", "test"]
    subprocess.run(change, shell=True, cwd=tmp_path, check=True)
    assert stages_of(run()) == repeated


def test_test_file_that_is_imported_affects_every_stage(run, tmp_path):
    (tmp_path / "tests/unit").mkdir(parents=True)
    (tmp_path / "tests/builder.py").write_text("from tests.unit.test_a import FILES")
    run()
    (tmp_path / "tests/unit/test_a.py").touch()
    assert stages_of(run()) == ["explore", "test"]


def test_named_stage_always_runs_and_its_failure_withdraws_the_pass(run):
    run()
    assert run("test", during_test="false").returncode == 1
    assert stages_of(run()) == ["test"]


def test_stage_whose_files_changed_meanwhile_has_not_passed(run, tmp_path):
    run(during_test="touch README.md")
    (tmp_path / "README.md").unlink()
    assert stages_of(run()) == ["test"]


def test_failed_run_ends_with_the_names_of_its_failed_tests(run, tmp_path):
    (tmp_path / "test_a.py").write_text("def test_good(): pass\ndef test_bad(): assert False\n")
    done = run("test", during_test=f"PYTHONPATH={ROOT} {sys.executable} -m pytest -p tests.conftest test_a.py")
    assert done.stdout.splitlines()[-1] == "FAILED test_a.py::test_bad"


def test_search_runs_beside_the_other_stages_at_the_lowest_priority_and_its_failure_fails_the_run(run, tmp_path):
    (tmp_path / "build").mkdir()
    os.mkfifo(tmp_path / "build/meeting")
    done = run(during_test="timeout 60 cat build/meeting", during_search='echo "niceness $(nice)" >build/meeting; exit 3')
    assert "niceness 19" in done.stdout
    assert done.returncode == 3
    assert stages_of(run()) == ["explore"]


def test_failed_group_of_tests_is_repeated_alone_also_after_its_test_was_corrected(run, tmp_path):
    for folder in ("tests/integration/node", "tests/integration/web", "build"):
        (tmp_path / folder).mkdir(parents=True)
    script = Path(shutil.copy(ROOT / "tests/all.sh", tmp_path / "tests"))
    script.write_text(re.sub("(?m)^longest=.*", "longest=()", script.read_text()))
    program = tmp_path / "build/pytest"
    program.write_text('#!/bin/sh\necho "ran $1"; [ -z "$STACKD_RESUME" ] && ! grep -qs wrong "$1/test_a.py"\n')
    program.chmod(0o755)
    command = "tests/all.sh build/pytest integration"

    (tmp_path / "tests/integration/web/test_a.py").write_text("wrong")
    assert "tests/integration/node" in stages_of(run(during_test=command))
    assert stages_of(run(during_test=command)) == ["test", "tests/integration/web"]
    (tmp_path / "tests/integration/web/test_a.py").write_text("right")
    assert stages_of(run(during_test=command)) == ["test", "tests", "tests/integration/web"]
    assert "tests/integration/node" in stages_of(run("test", during_test=command))
