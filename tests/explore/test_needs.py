"""Stacks keep their order under a new leader, and the checks of `needs` and of groups find planted bugs."""

import pytest

from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import SHAPES

ORDER = "stackd.manager.sources.deciding.stack_order"

SCENARIOS = (
    "needs both-good +new-leader",
    "needs only-partner-crash +new-leader both-good 7+new-leader",
    "needs partner-typo urgent +new-leader good",
    "needs-paused only-partner-crash new-leader git-revert",
    "needs-drained drain-platform +new-leader",
    "revert-group partner-typo new-leader both-good",
    "revert-group both-crash new-leader partner-typo",
)

BUGS = {
    f"{ORDER}.is_settled": (True, "needs both-good +good", "a stack goes before"),
    f"{ORDER}.order_changes": ([], "revert-group partner-typo", "a group is deployed in half"),
    "stackd.manager.sources.deciding.selection.order_state": ([], "needs both-good", "a good commit keeps waiting"),
    "stackd.engine.orchestrate.lifecycle._waits_for_moves": (False, "needs-drained drain-platform", "a drain stops a stack"),
}
"""For each function: a wrong result, the scenario that reveals it, and the beginning of the violation."""


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_new_leader_continues_in_order(scenario):
    assert replay(scenario) == {}


@pytest.mark.parametrize("function", BUGS)
def test_planted_bug_is_found(function, monkeypatch):
    result, scenario, violation = BUGS[function]
    shape, *steps = scenario.split()
    with simulation(SHAPES[shape], seed=1) as (run, advance):
        monkeypatch.setattr(function, lambda *_, **__: result)
        advance(run.play(map(Step.parse, steps)))
        assert any(rule.startswith(f"6: {violation}") for rule in run.violations), run.violations
