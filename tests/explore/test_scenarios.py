"""Scenarios that once violated a guarantee. Trace one with `python -m tests.explore SCENARIO`."""

import pytest

from tests.explore.search import replay

SCENARIOS = {
    "stop-first bad-service": "a new service that always crashes fails its deployment",
    "pipeline wrong": "a failed smoke test reverts the release",
    "pipeline good 9+rollback": "a user's rollback is not reported as an automatic revert",
    "pipeline crash +bad-service": "a sync reports its own commit, and not the revert of the next",
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_scenario_keeps_the_guarantees(scenario):
    assert replay(scenario) == {}, SCENARIOS[scenario]
