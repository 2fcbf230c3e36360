"""Guarantee 10 in CI. `make explore ARGS='--shapes twins --all-pairs'` runs all twins."""

from dataclasses import replace

import pytest

from tests.explore import twins
from tests.explore.operations import OPERATIONS
from tests.explore.processes import reports_of
from tests.explore.search import Search, parse_scenario
from tests.explore.shapes import TWIN_SHAPES

SCENARIOS = {
    "twin-revert crash blog-readme": "a README commit doesn't redeploy a reverted release, or repeat its migration",
    "twin-revert blog-breaks good blog-crash": "a neighbour's revert undoes no good release",
    "twin-revert good blog-busy crash": "a busy neighbour doesn't erase the target of a revert",
    "twin-approval good blog-busy approve": "a commit that waits keeps its status beside a busy neighbour",
    "twin blog-stop good": "a stopped neighbour fails no later commit",
    "twin good stack-rollback blog-good": "a rollback holds through a neighbour's release",
    "twin-staged blog-crash good": "a neighbour that fails on staging holds up no promotion",
    "twin-window crash blog-good open-window good": "a bad commit that has waited keeps its own result, even after its fix",
    "twin blog-data-hold good": "a neighbour's data hold stops no later commit",
}

ALONE_SCENARIOS = {
    "twin-alone blog-joins-crash good good": "a neighbour that fails in the same commit reverts nothing",
    "twin-alone blog-joins-crash good +new-leader good": "nor does it under the next leader",
    "twin-alone blog-crash good readme": "a commit that changes no stack doesn't get a neighbour's failure",
    "twin-alone-staged blog-joins-crash good crash": "a neighbour that fails in the same commit holds up no promotion",
    "twin-alone-applied blog-joins-crash good crash": "a neighbour that fails in the same apply reverts nothing",
    "twin-alone-approval blog-joins-crash good approve": "a neighbour that fails after the same approval reverts nothing",
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_neighbour_changes_nothing(scenario):
    assert twins.compare(*parse_scenario(scenario)) == {}, SCENARIOS[scenario]


@pytest.mark.parametrize("scenario", ALONE_SCENARIOS)
def test_a_neighbour_changes_nothing_unless_both_are_in_one_revert_group(scenario):
    shape, steps = parse_scenario(scenario)
    assert twins.compare(shape, steps) == {}, ALONE_SCENARIOS[scenario]
    what = "an exit code" if "readme" in scenario else "what is deployed"
    assert list(twins.compare(replace(shape, reverts_together=True), steps)) == [f"10: a neighbour changes {what}"]


def test_twins_differ_if_a_data_hold_stops_the_source(monkeypatch):
    monkeypatch.setattr("stackd.manager.sources.deciding.decide._DraftedCommit._stacks_to_hold", lambda *_: {})
    assert list(twins.compare(*parse_scenario("twin blog-data-hold good"))) == ["10: a neighbour changes the sync state"]


@pytest.mark.parametrize("shape", TWIN_SHAPES)
def test_sampled_twins_are_equal(shape):
    search = Search(tuple(OPERATIONS.keys() - {"blog-busy"}), sample=3)
    results = list(reports_of(twins.jobs(TWIN_SHAPES[shape], search)))
    assert results
    assert [(scenario, violations) for scenario, violations in results if violations] == []


def test_twins_differ_if_a_rollback_does_not_hold(monkeypatch):
    monkeypatch.setattr("stackd.engine.admit.commands.releases.holds.is_rejected", lambda *_: False)
    assert list(twins.compare(*parse_scenario("twin-revert crash blog-readme"))) == ["10: a neighbour changes what is deployed"]
    search = Search(("blog-readme",), shard=(6, 25))
    ((scenario, violations),) = reports_of(twins.jobs(TWIN_SHAPES["twin-revert"], search))
    assert violations, scenario
