"""Reverts, holds and migrations keep the guarantees when every service uses `${STACKD_COMMIT}`."""

import pytest

from tests.explore.search import replay
from tests.explore.shapes import Shape


@pytest.mark.parametrize(
    "scenario",
    [
        "stop-first crash git-revert",
        "approval rollback git-revert",
        "migrating unlucky empty",
        "built good crash stack-rollback broken-build retry",
        "pair both-crash good",
    ],
)
def test_a_scenario_keeps_the_guarantees_with_the_commits_id(scenario, monkeypatch):
    services_of = Shape.services

    def labelled_services(*arguments):
        labels = {"labels": {"release": "${STACKD_COMMIT}"}}
        return {name: service | labels for name, service in services_of(*arguments).items()}

    monkeypatch.setattr(Shape, "services", labelled_services)
    assert replay(scenario) == {}
