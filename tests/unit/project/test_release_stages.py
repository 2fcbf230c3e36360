"""`.ci/run release` repeats exactly the stages that have failed, or whose files have changed."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]

pytestmark = pytest.mark.needs("git")

STAGES = """
RELEASE=(explore test)
install_base() { :; }
stage_explore() { echo ran explore; }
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
    (tmp_path / "code.py").touch()
    subprocess.run("git init --quiet && git add --all", shell=True, cwd=tmp_path, check=True)

    def run(stage="release", during_test=""):
        variables = {"PATH": os.environ["PATH"], "DURING_TEST": during_test}
        return subprocess.run([script, stage], env=variables, capture_output=True, text=True, check=False)

    return run


def stages_of(done):
    return [line.split()[1] for line in done.stdout.splitlines() if line.startswith("ran ")]


@pytest.mark.parametrize(
    ("change", "repeated"),
    [
        ("touch code.py build/output", []),
        ("echo text >README.md", ["test"]),
        ("echo text >code.py", ["explore", "test"]),
        ("rm code.py", ["explore", "test"]),
        ("chmod +x code.py", ["explore", "test"]),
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
