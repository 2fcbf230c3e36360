"""The verdicts of the release check, and one stack on the checkout, so that the check still runs when a release needs it."""

import pytest

from tests.released.untidy.compare import (
    STACKS,
    STEPS,
    WRONG_RESULTS,
    Result,
    WrongResult,
    find_faults,
    find_regressions,
)
from tests.released.untidy.histories import APPLICATIONS, UPGRADE, list_steps
from tests.released.untidy.observe import observe
from tests.support.simulator.loop import run

GOOD = Result(0, 10, {})


@pytest.mark.parametrize(
    ("new", "regression"),
    [
        (Result(5, 10, {}), "fails"),
        (Result(0, 60, {}), "waits"),
        (Result(0, None, {}), "stays down"),
        (Result(0, 10, {"data of shop_web": "two writers"}), "data of shop_web"),
    ],
)
def test_only_a_change_for_the_worse_is_a_regression(new, regression):
    assert list(find_regressions(GOOD, new)) == [regression]
    assert find_regressions(new, new) == find_regressions(new, GOOD) == {}


@pytest.mark.parametrize(("new", "faults"), [(Result(0, 60, {}), 0), (Result(5, 60, {}), 1), (GOOD, 1)])
def test_a_wrong_result_excuses_exactly_the_regressions_that_it_lists(new, faults):
    listed = [WrongResult("web", ("drain",), ("waits",), harm="It lost requests.")]
    assert len(list(find_faults({("web", "drain"): GOOD}, {("web", "drain"): new}, listed))) == faults


def test_each_wrong_result_names_a_case_that_is_run():
    for wrong in WRONG_RESULTS:
        if wrong.stack in STACKS:
            assert set(wrong.steps) <= set(STEPS)
        else:
            assert set(wrong.steps) <= {UPGRADE, *(step.name for step in list_steps(APPLICATIONS[wrong.stack]))}


def test_stacks_and_applications_have_different_names():
    assert STACKS.keys().isdisjoint(APPLICATIONS)


@pytest.mark.parametrize(("name", "recovers"), [("log-folder", True), ("database-in-a-folder", False)])
def test_a_drain_is_judged_by_what_the_hosts_run(name, recovers):
    result = run(observe(STACKS[name], "drain"))
    assert (result.seconds is not None) == recovers
