"""The generated shapes, and how the pairs of operations are divided among all shapes."""

from itertools import combinations, product

import pytest

from tests.explore.operations import OPERATIONS
from tests.explore.rare_operations import RARE_OPERATIONS
from tests.explore.run import MID_FLIGHT_SECONDS, Step
from tests.explore.search import Search
from tests.explore.shapes import OPTIONS, SHAPES, Shape, shape_named

GENERATED = [shape for shape in SHAPES.values() if shape.is_generated]


def shapes_with(*items):
    return [shape for shape in GENERATED if all(getattr(shape, field) == value for field, value in items)]


def test_every_pair_of_option_values_occurs():
    values = {*OPTIONS.values(), *((field, getattr(Shape, field)) for field, _ in OPTIONS.values())}
    assert [(a, b) for a, b in combinations(values, 2) if a[0] != b[0] and not shapes_with(a, b)] == []


@pytest.mark.parametrize("word", ["docker", "compose", "no-check", "single", "by-two", "delay", "monitor", "route", "apply"])
def test_start_first_meets_an_option_in_a_shape_that_really_starts_first(word):
    assert shapes_with(OPTIONS["start-first"], OPTIONS[word], ("has_volume", False), ("fills_node", False))


def test_a_name_selects_any_options():
    assert shape_named("web.by-two.docker") == Shape("web.by-two.docker", parallelism=2, on_docker=True)
    with pytest.raises(ValueError, match="unknown shape"):
        shape_named("web.dokcer")


def test_each_pair_of_operations_gets_a_generated_shape_and_each_basic_pair_all_others():
    search = Search(tuple(OPERATIONS), is_spread=True)
    for first, second, delay in product(OPERATIONS, OPERATIONS, (0, MID_FLIGHT_SECONDS)):
        steps = (Step(first), Step(second, delay))
        assert any(search.includes(shape, steps) for shape in GENERATED)
        assert search.includes(SHAPES["pipeline"], steps) or {first, second} & RARE_OPERATIONS
