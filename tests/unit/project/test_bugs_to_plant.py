"""`make mutants` takes too long for each run of the tests, so its list is compared with the code here."""

from __future__ import annotations

import pkgutil
from pathlib import Path

import pytest

from tests.mutants.planted import BUGS, Bug

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_each_bug_has_a_place_in_the_code_and_the_tests_that_it_names_exist(bug: Bug) -> None:
    right = pkgutil.resolve_name(bug.where)
    assert bug.change(right) != right
    assert [name for name in bug.found_by if not (ROOT / name).exists()] == []
