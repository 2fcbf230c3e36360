"""Short seeded runs of the fuzzers in `tests/fuzz`."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from tests.fuzz import entry_points, parsers


@pytest.mark.parametrize("seed", range(1, 5))
def test_manager_survives_odd_values_at_its_entry_points(seed: int) -> None:
    assert 0 < entry_points.play_round(seed) < entry_points.CASES


@pytest.mark.parametrize("target", parsers.TARGETS + parsers.SLOW_TARGETS)
def test_parser_raises_only_its_documented_error_for_damaged_input(target: Callable[[Random], bool]) -> None:
    accepted = sum(target(Random(seed)) for seed in range(150 if target in parsers.TARGETS else 10))
    assert accepted, "the target's sample is probably invalid"


def test_sops_metadata_with_an_index_of_thousands_of_digits_is_no_internal_error() -> None:
    parsers.sops(Random(24559))
