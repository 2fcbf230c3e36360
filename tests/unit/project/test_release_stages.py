"""`.ci/run` runs the stages of each set, and reports their failures and CPU time."""

import os
import re
import sys

import pytest

from tests.support.cpu_time import CpuClock
from tests.unit.project.stages_support import ROOT, copy_of_ci, stages_of

pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path):
    return copy_of_ci(tmp_path)


@pytest.mark.parametrize(("name", "stages"), [("fix", ["explore", "test"]), ("scheduled", ["seeds"])])
def test_set_runs_its_stages(run, name, stages):
    assert stages_of(run(name)) == stages


def test_no_stage_with_a_new_seed_decides_a_release():
    script = (ROOT / ".ci/run").read_text()
    seeded = set(re.findall(r"^stage_(\w+).*\n  choose_seed", script, re.MULTILINE))
    sets = dict(re.findall(r"^([A-Z]+)=\((.*)\)$", script, re.MULTILINE))
    assert seeded == set(sets.pop("SCHEDULED").split())
    assert seeded.isdisjoint(" ".join(sets.values()).split())


def test_failed_run_ends_with_the_names_of_its_failed_tests(run, tmp_path):
    (tmp_path / "test_a.py").write_text("def test_good(): pass\ndef test_bad(): assert False\n")
    done = run("test", during_test=f"PYTHONPATH={ROOT} {sys.executable} -m pytest -p tests.conftest test_a.py")
    assert done.stdout.splitlines()[-1] == "FAILED test_a.py::test_bad"


@pytest.mark.skipif(pytest.version_tuple < (9, 2), reason="CI copies bytecode only for the locked pytest, which corrects paths")
def test_tests_that_are_compiled_in_a_copy_run_in_the_checkout_without_being_compiled_again(run, tmp_path):
    for root in (tmp_path, tmp_path / "copy"):
        (root / "tests").mkdir(parents=True, exist_ok=True)
        (root / "tests/test_a.py").write_text("def test_a(): assert test_a.__code__.co_filename == __file__\n")
    (tmp_path / "copy/.venv").symlink_to(sys.prefix)
    assert run("test", during_test="compile_tests copy env").returncode == 0
    (bytecode,) = tmp_path.glob("tests/__pycache__/*")
    copied = bytecode.stat()
    assert run("test", during_test=f"{sys.executable} -m pytest tests/test_a.py").returncode == 0
    assert bytecode.stat().st_mtime_ns == copied.st_mtime_ns


WORKER = "import time\nwhile time.process_time() < 1: pass"
ORPHANING = f"""
import subprocess

def test_orphan():
    subprocess.run(["sh", "-c", '/usr/bin/python3 -c "$0" &', {WORKER!r}], stdout=subprocess.PIPE)
"""


@pytest.mark.parametrize("options", ["", "--numprocesses=1"])
def test_run_records_the_cpu_time_of_each_file_and_stage_with_their_orphans(run, tmp_path, options):
    if limitation := CpuClock(os.getpid()).limitation:
        pytest.skip(limitation)
    (tmp_path / "test_a.py").write_text(ORPHANING)
    (tmp_path / "test_b.py").write_text("import time\ndef test_idle(): time.sleep(1)\n")
    done = run(during_test=f"PYTHONPATH={ROOT} {sys.executable} -m pytest -p tests.conftest {options} test_a.py test_b.py")
    rows = [line.split("\t") for line in (tmp_path / "build/cpu-times.tsv").read_text().splitlines()[1:]]
    seconds = {(stage, file): float(cpu) for cpu, _, stage, file in rows}
    assert seconds["test", "test_a.py"] >= 1
    assert seconds["test", "test_b.py"] < 0.5
    assert seconds["test", "(outside test files)"] > -0.6, "a stage's time includes its files, and is rounded"
    assert seconds["explore", "(outside test files)"] <= 1, "a stage in the background has its own clock"
    assert f"with {sum(seconds.values()):.0f} s of CPU" in done.stdout.splitlines()[-1]


def test_search_runs_beside_the_other_stages_at_the_lowest_priority_and_its_failure_fails_the_run(run, tmp_path):
    (tmp_path / "build").mkdir()
    os.mkfifo(tmp_path / "build/meeting")
    done = run(during_test="timeout 60 cat build/meeting", during_search='echo "niceness $(nice)" >build/meeting; exit 3')
    assert "niceness 19" in done.stdout
    assert done.returncode == 3


def test_search_that_runs_alone_keeps_its_priority(run):
    assert f"niceness {os.nice(0)}\n" in run("explore", during_search='echo "niceness $(nice)"').stdout
