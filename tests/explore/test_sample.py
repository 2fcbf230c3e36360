"""A seeded sample of the search, for CI. `make explore` runs the whole search."""

import pytest

from tests.explore.operations import OPERATIONS
from tests.explore.search import Search
from tests.explore.shapes import SHAPES


@pytest.mark.parametrize("shard", [pytest.param((0, 2), id="half"), pytest.param((0, 1), id="whole", marks=pytest.mark.long)])
@pytest.mark.parametrize("shape", SHAPES)
def test_random_triples_of_operations_keep_the_guarantees(shape, shard):
    sequences = 4 if SHAPES[shape].is_generated or SHAPES[shape].triples else 10
    if SHAPES[shape].has_probes:
        sequences = 2
    results = list(Search(tuple(OPERATIONS), depth=3, sample=sequences, shard=shard).results(SHAPES[shape]))
    assert [one for one in results if one.violations] == [], "trace a scenario with `python -m tests.explore SCENARIO`"
    assert len(results) > sequences // 10, "too many operations were refused"
