"""CI runs every target that `make help` lists, and every benchmark can at least be imported."""

import importlib
import pkgutil
import re
from pathlib import Path

import pytest

from benchmarks import suites

ROOT = Path(__file__).parents[3]


def test_ci_runs_every_documented_make_target():
    documented = set(re.findall(r"^([a-z-]+):.*##", (ROOT / "Makefile").read_text(), re.MULTILINE))
    scripts = (ROOT / ".ci/run").read_text() + (ROOT / "tests/targets.sh").read_text()
    assert len(documented) > 15
    assert documented - set(re.findall(r"^ *make (?:-C \S+ )?([a-z-]+)", scripts, re.MULTILINE)) == set()


@pytest.mark.parametrize("name", [module.name for module in pkgutil.iter_modules(suites.__path__)])
def test_every_benchmark_imports_and_has_a_main_function(name):
    assert callable(importlib.import_module(f"benchmarks.suites.{name}").main)
