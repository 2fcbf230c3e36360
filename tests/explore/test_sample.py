"""A seeded sample of the search, for CI. `make explore` runs all pairs."""

import pytest

from tests.explore.operations import OPERATIONS
from tests.explore.rare_operations import RARE_OPERATIONS
from tests.explore.search import Search
from tests.explore.shapes import SHAPES

SEQUENCES = 12


@pytest.mark.parametrize("shape", [name for name, shape in SHAPES.items() if not shape.is_generated])
def test_random_triples_of_operations_keep_the_guarantees(shape):
    results = list(Search(tuple(sorted(OPERATIONS.keys() - RARE_OPERATIONS)), depth=3, sample=SEQUENCES).results(SHAPES[shape]))
    assert [one for one in results if one.violations] == [], "trace a scenario with `python -m tests.explore SCENARIO`"
    assert len(results) > SEQUENCES // 4, "too many operations were refused"
