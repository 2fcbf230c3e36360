"""The generated shapes, and how the pairs of operations are divided among all shapes."""

from itertools import combinations, product

import pytest

from tests.explore.operations import OPERATIONS, RELEASE_OPERATIONS
from tests.explore.run import MID_FLIGHT_SECONDS, Step
from tests.explore.search import SPREAD, Search
from tests.explore.shapes import MAIN_SHAPES, OPTIONS, SHAPES, Shape, shape_named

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


@pytest.mark.parametrize("shape", ["pipeline", "usual", "data"])
def test_consecutive_seeds_together_try_each_pair_on_a_shape(shape):
    searches = [Search(tuple(OPERATIONS), seed=seed, is_spread=True) for seed in range(SPREAD)]
    for first, second, delay in product(OPERATIONS, ("sick", "drain"), (0, MID_FLIGHT_SECONDS)):
        steps = (Step(first), Step(second, delay))
        assert any(search.includes(SHAPES[shape], steps) for search in searches)


def test_each_pair_of_release_operations_gets_the_main_shapes_and_a_generated_one():
    search = Search(tuple(OPERATIONS), is_spread=True)
    for first, second, delay in product(RELEASE_OPERATIONS, RELEASE_OPERATIONS, (0, MID_FLIGHT_SECONDS)):
        steps = (Step(first), Step(second, delay))
        assert all(search.includes(SHAPES[name], steps) for name in MAIN_SHAPES)
        assert any(search.includes(shape, steps) for shape in GENERATED)


def test_a_small_shape_gets_all_triples_of_its_operations():
    search = Search(tuple(OPERATIONS), is_spread=True)
    for shape in filter(lambda shape: shape.triples, SHAPES.values()):
        assert search.depth_on(shape) == 3
        assert all(search.includes(shape, steps) for steps in product(map(Step.parse, shape.triples), repeat=3))
