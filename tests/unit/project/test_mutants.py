"""Checks that the list of mutants still matches the code. `make mutants` itself is too slow for every test run."""

from __future__ import annotations

import pkgutil
from pathlib import Path

import pytest

from tests.mutants.planted import BUGS, Bug

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_each_mutant_changes_the_code_and_names_existing_tests(bug: Bug) -> None:
    right = pkgutil.resolve_name(bug.where)
    assert bug.change(right) != right
    assert [name for name in bug.found_by if not (ROOT / name).exists()] == []
