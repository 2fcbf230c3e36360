"""The scripts in `scenarios/*.txt` produce their recorded output.

`REWRITE=1 pytest ...` records the actual output instead. Review and commit it like any other change.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.simulation.scenario_script import run_script

pytestmark = pytest.mark.quick

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_script_produces_its_recorded_output(path: Path) -> None:
    came_out = run_script(path)
    if os.environ.get("REWRITE"):
        path.write_text(came_out)
    assert came_out == path.read_text()
