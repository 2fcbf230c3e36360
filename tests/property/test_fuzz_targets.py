"""Short seeded runs of the fuzzers in `tests/fuzz`."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from stackd.agent.executor.volume_marks import inspect_folder
from stackd.takeover.swarm import import_stacks
from stackd.takeover.swarm_types import Swarm, decode_response
from tests.fuzz import entry_points, parsers
from tests.fuzz.runner import folder_with

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(1, 5))
def test_manager_survives_odd_values_at_its_entry_points(seed: int) -> None:
    assert 0 < entry_points.play_round(seed) < entry_points.CASES


@pytest.mark.parametrize("target", parsers.TARGETS + parsers.SLOW_TARGETS)
def test_parser_raises_only_its_documented_error_for_damaged_input(target: Callable[[Random], bool]) -> None:
    accepted = sum(target(Random(seed)) for seed in range(150 if target in parsers.TARGETS else 10))
    assert accepted, "the target's sample is probably invalid"


def test_sops_metadata_with_an_index_of_thousands_of_digits_is_no_internal_error() -> None:
    parsers.sops(Random(24559))


def test_volume_mark_with_a_number_beyond_64_bits_counts_as_none() -> None:
    with folder_with({"data/file": b"", "stackd-identity": b'["a", %d]' % 2**64}) as folder:
        assert inspect_folder("data", folder / "data").mark is None


def test_swarm_service_with_a_negative_duration_and_a_blank_host_is_imported() -> None:
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a", "StopGracePeriod": -1000000, "Hosts": [" "]}}}
    (stack,) = import_stacks(decode_response({"services": [{"ID": "1", "Spec": spec}]}, Swarm))
    assert stack.document["services"]["web"] == {"image": "a", "stop_grace_period": "-1ms"}
