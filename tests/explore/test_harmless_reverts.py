"""Scenarios in which an automatic revert once left less working than it had found, or a mixture of versions."""

import pytest

from tests.explore.search import replay

SCENARIOS = {
    "application new-password": "web stays with the database that has its password",
    "application new-password 12+new-leader": "a new leader waits for web too",
    "application new-password stack-rollback": "a rollback returns the services that have stayed",
    "application one-way": "web keeps the new version if the old one doesn't start",
    "application one-way kill-task": "the version that serves after a failed revert is restarted",
    "returning shared-crash 9+shared-crash": "a second bad push doesn't make the first one's worker a target",
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_revert_keeps_the_guarantees(scenario):
    assert replay(scenario, seed=2) == {}, SCENARIOS[scenario]
