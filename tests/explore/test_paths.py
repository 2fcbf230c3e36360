"""The check of blocked paths finds planted bugs."""

import pytest

from tests.explore.search import replay

BUGS = {
    "stay_beyond_entries": (True, "paths-volume partitions +good", "1: a release fails as unreachable on an open path"),
    "unreachable_nodes": ([], "paths block-entry", "1: a service that no entry node reaches is healthy"),
}
"""For each function of the health module: a wrong result, a scenario, and the violation that it must cause."""


@pytest.mark.parametrize("function", BUGS)
def test_planted_bug_is_found(function, monkeypatch):
    result, scenario, violation = BUGS[function]
    monkeypatch.setattr(f"stackd.engine.slots.health.{function}", lambda *_: result)
    assert violation in replay(scenario, checks_invariants=False)
