"""CI runs every make target and every stage, and every benchmark can at least be imported."""

import importlib
import pkgutil
import re
import subprocess
from pathlib import Path

import pytest

from benchmarks import suites

ROOT = Path(__file__).parents[3]


def test_ci_runs_every_documented_make_target():
    documented = set(re.findall(r"^([a-z-]+):.*##", (ROOT / "Makefile").read_text(), re.MULTILINE))
    scripts = (ROOT / ".ci/run").read_text() + (ROOT / "tests/targets.sh").read_text()
    assert len(documented) > 15
    assert documented - set(re.findall(r"^ *make (?:-C \S+ )?([a-z-]+)", scripts, re.MULTILINE)) == set()


def stages_of_workflow(file):
    matrices = re.findall(r"stage: \[(.+)\]", (ROOT / ".github/workflows" / file).read_text())
    return {stage for matrix in matrices for stage in matrix.split(", ")}


def test_github_workflow_and_the_release_run_cover_every_stage():
    listed = dict(re.findall(r"^  (\w+) +(.+)", subprocess.check_output([ROOT / ".ci/run", "--help"], text=True), re.MULTILINE))
    release = {*listed.pop("searches").split(), *listed.pop("release").split()} - {"searches"}
    scheduled = set(listed.pop("scheduled").split())
    del listed["fix"]
    (default,) = re.findall(r"^DEFAULT=\((.*)\)$", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert stages_of_workflow("ci.yml") == release.union(default.split())
    assert stages_of_workflow("searches.yml") == scheduled
    assert listed.keys() - release - scheduled == {"system", "sample"}, "other stages run their tests"


@pytest.mark.needs("actionlint")
def test_github_workflows_pass_actionlint():
    subprocess.run(["actionlint", *ROOT.glob(".github/workflows/*.yml")], cwd=ROOT, check=True)


@pytest.mark.parametrize("name", [module.name for module in pkgutil.iter_modules(suites.__path__)])
def test_every_benchmark_imports_and_has_a_main_function(name):
    assert callable(importlib.import_module(f"benchmarks.suites.{name}").main)
